<?php
// Laravel's database layer in a process that keeps its connection, as a queue worker does.

require __DIR__ . '/../../apps/stacks/laravel/database.php';

// The search path of a new project would hide the role's own schema.
$database->addConnection(['driver' => 'pgsql', 'url' => getenv('DATABASE_URL')], 'worker');
$db = $database->getConnection('worker');

function logErrors(callable $work): void {
    try {
        $work();
    } catch (PDOException $error) {
        error_log($error->getMessage());
    }
}

while ($token = trim(fgets(STDIN))) {
    $insert = fn(string $table) => $db->table($table)->insert(['token' => $token]);
    try {
        // A worker reads its job first. Only such a statement reconnects; see findings/laravel-never-reconnects.sh.
        $db->select('select 1');
        if ($argv[1] === 'autocommit') $insert('debits');
        else $db->transaction(function () use ($db, $insert, $argv) {
            if ($argv[1] === 'careless') {
                foreach (['debits', 'credits'] as $table) logErrors(fn() => $insert($table));
                return;
            }
            $insert('debits');
            $nested = fn() => $db->transaction(fn() => $insert('credits'));
            if ($argv[1] === 'nested') $nested();
            else for ($row = 0; $row < 2; $row++) logErrors($nested);
        });
        echo "committed\n";
    } catch (Exception $error) {
        echo class_basename($error), ' ', $error->getCode(), "\n";
    }
}
