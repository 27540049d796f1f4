<?php
// Laravel's database layer in a process that keeps its connection, as a queue worker does.

require __DIR__ . '/../../apps/stacks/laravel/database.php';

// The search path of a new project would hide the role's own schema.
$database->addConnection(['driver' => 'pgsql', 'url' => getenv('DATABASE_URL')], 'worker');
$db = $database->getConnection('worker');
while ($token = trim(fgets(STDIN))) {
    $insert = fn(string $table) => $db->table($table)->insert(['token' => $token]);
    try {
        // A worker reads its job first. Only such a statement reconnects; see findings/laravel-never-reconnects.sh.
        $db->select('select 1');
        if ($argv[1] === 'autocommit') $insert('debits');
        else $db->transaction(function () use ($db, $insert) {
            $insert('debits');
            $db->transaction(fn() => $insert('credits'));
        });
        echo "committed\n";
    } catch (Exception $error) {
        echo class_basename($error), ' ', $error->getCode(), "\n";
    }
}
