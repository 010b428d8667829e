<?php
// Inserts rows with PDO, and prints each outcome. See ../drivers_test.ts.
[, $name, $dsn] = $argv;
while (true) {
    try {
        $connection ??= new PDO($dsn);
        $connection->prepare("insert into writes values (?)")->execute([$name]);
        echo "ok\n";
    } catch (PDOException $error) {
        echo "error {$error->getMessage()}\n";
        $connection = null;
    }
    usleep(200000);
}
