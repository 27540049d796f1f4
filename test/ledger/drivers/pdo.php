<?php
// PDO sends a DEALLOCATE when a statement goes out of scope.

function insert(PDO $db, string $table, string $token): PDOStatement {
    $statement = $db->prepare("insert into $table (token) values (?) returning id");
    $statement->execute([$token]);
    return $statement;
}

function transfer(PDO $db, string $token): bool {
    $db->beginTransaction();
    $statements = [insert($db, 'debits', $token), insert($db, 'credits', $token)];
    unset($statements);
    return $db->commit();
}

while ($token = trim(fgets(STDIN))) {
    try {
        echo transfer($db ??= new PDO('pgsql:'), $token) ? "committed\n" : "false\n";
    } catch (PDOException $error) {
        try {
            if (isset($db) && $db->inTransaction()) $db->rollBack();
        } catch (PDOException) {
            $db = null;
        }
        echo 'PDOException ', $error->getCode() ?: '', "\n";
    }
}
