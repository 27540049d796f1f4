<?php
// PDO sends a DEALLOCATE when a statement goes out of scope.

function insert(PDO $db, string $table, string $token): PDOStatement {
    $statement = $db->prepare("insert into $table (token) values (?) returning id");
    $statement->execute([$token]);
    return $statement;
}

try {
    $db = new PDO('pgsql:');
    $db->beginTransaction();
    $statements = [insert($db, 'debits', $argv[1]), insert($db, 'credits', $argv[1])];
    unset($statements);
    echo $db->commit() ? 'committed' : 'false';
} catch (PDOException $error) {
    echo 'PDOException ', $error->getCode() ?: '';
}
