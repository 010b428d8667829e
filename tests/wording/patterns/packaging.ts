/** Messages of the container image, the compose files and the release task. */
export const PACKAGING = {
  binaryNotBuilt: /The binary is NOT built/,
  needsAutoTls: /turns ssl on.*\n +PGRAFT_POSTGRESQL_AUTO_TLS: "true"/,
  needsEnvFile: "into the file .env",
  needsPassword: /needs a password.*\n +POSTGRES_PASSWORD: /,
  needsSecret: /shared secret.*\n +PGRAFT_SECRET: /,
  needsVolume: /is on no volume.*\n +volumes: /,
  passwordSetTwice: /Both POSTGRES_PASSWORD and/,
  replaceStandIns: "Replace the stand-ins",
  sharedMemoryTooSmall: /\/dev\/shm has 64 MB.*\n +shm_size/,
  tunedToContainer: /code=tuning_started .* of memory[^]*=work_mem value=4MB reason="an eighth for 177 sessions/,
  uncleanVolume: /still runs or has crashed/,
  volumeUnwritable: /can't write.*\n +user: "999:999"/,
  wrongImageVersion: /PostgreSQL 16, and this image has 17.*\n +image: pgraft:16/,
};
