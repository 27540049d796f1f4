<?php
// The blog of ../blog.ts.

require 'database.php';

switch (parse_url($_SERVER['REQUEST_URI'], PHP_URL_PATH)) {
    case '/create':
        echo Article::create($_POST)->id;
        break;
    case '/update':
        $database::connection()->transaction(function () {
            $article = Article::findOrFail($_POST['id']);
            $article->revisions()->create(['text' => $article->text]);
            $article->update(['text' => $_POST['text']]);
        });
        break;
    case '/show':
        $article = Article::findOrFail($_GET['id']);
        echo $article->text, ', after ', $article->revisions()->count(), ' revisions';
        break;
    case '/list':
        $page = Article::where('title', '>=', $_GET['title'])->orderBy('title')->limit(10);
        echo $page->pluck('title'), ' of ', Article::count();
        break;
}
