/** Messages of the container image, the compose files and the release task. */
export const PACKAGING = {
  binaryNotBuilt: /The binary was NOT built/,
  needsAutoTls: /enables ssl.*\n +PGRAFT_POSTGRESQL_AUTO_TLS: "true"/,
  needsEnvFile: "in the .env file",
  needsPassword: /password is required.*\n +POSTGRES_PASSWORD: /,
  needsSecret: /shared secret.*\n +PGRAFT_SECRET: /,
  needsVolume: /is not on a volume.*\n +volumes: /,
  passwordSetTwice: /Both POSTGRES_PASSWORD and/,
  replaceStandIns: "Replace the stand-ins",
  sharedMemoryTooSmall: /\/dev\/shm has 64 MB.*\n +shm_size/,
  tunedToContainer:
    /code=tuning_started .* of memory[^]*=work_mem value=4MB reason="1\/8 of memory across 177 connections/,
  uncleanVolume: /is still running or was not shut down cleanly/,
  volumeUnwritable: /cannot write.*\n +user: "999:999"/,
  wrongImageVersion: /PostgreSQL 16, but this image provides PostgreSQL 17.*\n +image: pgraft:16/,
};
