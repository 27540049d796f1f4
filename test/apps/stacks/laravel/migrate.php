<?php
// Creates the blog's tables.

require 'database.php';

$database::schema()->create('articles', function ($table) {
    $table->id();
    $table->string('title')->unique();
    $table->text('text');
});
$database::schema()->create('revisions', function ($table) {
    $table->id();
    $table->foreignId('article_id')->index()->constrained();
    $table->text('text');
});
