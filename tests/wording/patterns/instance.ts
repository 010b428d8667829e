/** Errors and log lines about the local PostgreSQL instance. */
export const INSTANCE = {
  portTaken: /127\.0\.0\.1:\d+ is already in use.*change listen/,
  sourceLacksTablespace: /lacks the tablespace with OID \d+/,
  tooLittleSpace: /are free.*needs up to [\d.]+ .B more/,
};
