#!/usr/bin/env bash
# Laravel's database layer 8.83.26 and PHP 8.2 of Debian 12, PostgreSQL 18.6.
# Expected: after a connection is lost in a transaction, the next transaction() reconnects, as it does after an idle loss.
# Seen: each later one fails with "There is already an active transaction", until a statement runs outside a transaction.
# Why it matters: a long-running process that only uses transactions never recovers from a restart or a failover.
. "$(dirname "$0")/lib/postgres.bash"
debian php-illuminate-database 8.83.26+dfsg-2
debian php8.2-pgsql 8.2.37-1~deb12u1

server 5432
cat >"$work/client.php" <<'END'
<?php
require 'Illuminate/Database/autoload.php';
$manager = new Illuminate\Database\Capsule\Manager;
foreach (['db', 'admin'] as $name)
    $manager->addConnection(['driver' => 'pgsql', 'host' => $argv[1], 'database' => 'postgres', 'username' => 'postgres'], $name);
[$db, $admin] = [$manager->getConnection('db'), $manager->getConnection('admin')];
$pid = $db->selectOne('select pg_backend_pid() as pid')->pid;
$terminate = fn() => $admin->select('select pg_terminate_backend(?, 10000)', [$pid]);
try {
    $argv[2] === 'idle' ? $terminate() : $db->transaction($terminate);
} catch (PDOException) {
}
if ($argv[2] === 'read') $db->select('select 1');
$results = [];
for ($count = 0; $count < 20; $count++) {
    try {
        $results[] = $db->transaction(fn() => $db->selectOne("select 'ok' as result")->result);
    } catch (PDOException $error) {
        $results[] = $error->getMessage();
    }
}
foreach (array_count_values($results) as $result => $count) echo "$count times $result";
END
run() { php "$work/client.php" "$work/data" "$1"; }
seen 'Lost while idle' "$(run idle)" '20 times ok'
seen 'Lost in a transaction' "$(run transaction)" '20 times There is already an active transaction'
seen 'The same, then a read' "$(run read)" '20 times ok'
