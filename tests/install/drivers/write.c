/* Inserts rows with libpq, and prints each outcome. See ../drivers_test.ts. */
#include <postgresql/libpq-fe.h>
#include <stdio.h>
#include <unistd.h>

int main(int argc, char **argv) {
  PGconn *connection = PQconnectdb(argv[2]);
  const char *name = argv[1];
  setlinebuf(stdout);
  for (;;) {
    if (PQstatus(connection) != CONNECTION_OK) PQreset(connection);
    PGresult *result = PQexecParams(connection, "insert into writes values ($1)", 1, NULL, &name, NULL, NULL, 0);
    if (PQresultStatus(result) == PGRES_COMMAND_OK) puts("ok");
    else printf("error %s", PQerrorMessage(connection));
    PQclear(result);
    usleep(200000);
  }
}
