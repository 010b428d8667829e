import { join } from "node:path";
import { allocatePorts } from "../base/ports.ts";
import { chownToNodeUser, runAsNodeUser, until } from "../nodes/mod.ts";
import { findProgram } from "../programs.ts";
import { BACKUP_WAIT_MS } from "./backup_kit.ts";
import { endAllIn } from "./cluster.ts";
import type { PgNode } from "./node.ts";
import { connectPostgres, type WireConnection } from "./wire.ts";

/** The pg_hba rule that lets pg_basebackup in. */
export const REPLICATION_RULE = "host replication postgres 127.0.0.1/32 trust";

/** A repository of pgBackRest, which compresses with zstd at level 1. */
export interface PgBackRest {
  /** The value of `archive_command`, for any member. */
  readonly archiveCommand: string;
  /** Runs a command, and returns its output. */
  run(...words: string[]): Promise<string>;
  /** Runs a command that connects to a server. */
  runOn(node: PgNode, ...words: string[]): Promise<string>;
}

/** Configures a repository in the folder `repo` of a directory. */
export async function configurePgBackRest(root: string): Promise<PgBackRest> {
  const config = join(root, "pgbackrest.conf");
  await Deno.writeTextFile(
    config,
    `[global]
repo1-path=${root}/repo
repo1-retention-full=1
lock-path=${root}/lock
spool-path=${root}/spool
log-level-file=off
compress-type=zst
compress-level=1
start-fast=y
expire-auto=n
`,
  );
  await chownToNodeUser(root);
  const common = [`--config=${config}`, "--stanza=main"];
  const run = (...words: string[]): Promise<string> => runAsNodeUser("pgbackrest", ...common, ...words);
  return {
    archiveCommand: `pgbackrest ${common.join(" ")} --pg1-path=$PWD archive-push %p`,
    run,
    runOn: ({ dataDir, port, agent }, ...words) =>
      run(
        `--pg1-path=${dataDir}`,
        `--pg1-port=${port}`,
        `--pg1-socket-path=${join(agent.directory, "run")}`,
        "--pg1-user=postgres",
        ...words,
      ),
  };
}

/** Recovers a member's copy that another tool has restored, runs a function on it, and shuts it down cleanly. */
export async function withRecoveredCopy<T>(dataDir: string, run: (session: WireConnection) => Promise<T>): Promise<T> {
  const [port = 0] = allocatePorts(1);
  const [hba, log] = [join(dataDir, "copy_hba.conf"), join(dataDir, "copy.log")];
  await Deno.writeTextFile(hba, "host all all 127.0.0.1/32 trust\n");
  await Deno.remove(join(dataDir, "standby.signal")).catch(() => {});
  const settings = [
    `port=${port}`,
    `hba_file=${hba}`,
    "listen_addresses=127.0.0.1",
    "unix_socket_directories=",
    "archive_mode=off",
    "primary_conninfo=",
    "synchronous_standby_names=",
  ].map((one) => `-c ${one}`).join(" ");
  const program = findProgram("pg_ctl");
  const control = (...words: string[]): Promise<string> =>
    runAsNodeUser(program, "-D", dataDir, "-t", `${BACKUP_WAIT_MS / 1000}`, ...words);
  try {
    await control("start", "-l", log, "-o", settings);
    using session = await until(() => connectPostgres({ address: { host: "127.0.0.1", port } }), {
      what: "the copy lets a client in",
    });
    await until(
      async () => (await session.query("select pg_is_in_recovery()", BACKUP_WAIT_MS)).rows[0]?.[0] === "f" || null,
      { what: "the copy is recovered", timeoutMs: BACKUP_WAIT_MS },
    );
    const result = await run(session);
    await control("stop");
    return result;
  } catch (cause) {
    await endAllIn(dataDir);
    throw new Error(`It failed; the copy wrote\n${await Deno.readTextFile(log)}`, { cause });
  }
}
