<?php
// PDO, whose statements go out of scope at once.

$db = null;
while ($line = trim(fgets(STDIN))) {
    [$step, $table, $token] = explode(' ', "$line  ");
    try {
        $result = match ($step === 'insert' ? $step : $line) {
            'connect' => $db = new PDO('pgsql:'),
            'begin' => $db->beginTransaction(),
            'commit' => $db->commit(),
            'rollback' => $db->rollBack(),
            'insert' => $db->prepare("insert into $table (token) values (?) returning id")->execute([$token]),
            default => $db->exec($line),
        };
        echo $result === false ? "false\n" : "ok\n";
        unset($result);
    } catch (Throwable $error) {
        echo $error::class, ' ', $error->getCode() ?: '', "\n";
    }
}
