import { join } from "node:path";
import { sendSignal } from "../../../base/mod.ts";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { chownToNodeUser, type ManagedProcess, startProcess } from "../../kits/nodes/mod.ts";
import { endAllIn } from "../../kits/postgres/cluster.ts";
import { freezeAllIn, pidsInDirectory } from "../../kits/postgres/processes.ts";
import { connectPostgres, type WireResult } from "../../kits/postgres/wire.ts";

/** A PostgreSQL under another manager than pgraft. Disposal kills both. */
export interface PgService extends AsyncDisposable {
  /** PostgreSQL's port on loopback. */
  readonly port: number;
  /** PostgreSQL's data directory. */
  readonly dataDir: string;
  /** Kills the manager and PostgreSQL with SIGKILL. */
  kill(): Promise<void>;
  /** Stops both with SIGSTOP, so that their connections stay open and silent. */
  freeze(): unknown;
  /** Starts the manager again. */
  restart(): void;
  /** Runs statements as the superuser. */
  query(sql: string): Promise<WireResult>;
  /** Returns the tail of the manager's output. */
  output(): string;
}

/** Starts a command as PostgreSQL's user, with a directory as its home. */
function startAsPostgres(directory: string, words: readonly string[]): ManagedProcess {
  const user = nodeAccount();
  const asUser = user ? ["setpriv", `--reuid=${user.uid}`, `--regid=${user.gid}`, "--init-groups"] : [];
  return startProcess({
    name: words.join(" "),
    // As a service, it leads a session: Linux may share the processors between sessions.
    command: "setsid",
    args: [...asUser, ...words],
    directory,
    env: { HOME: directory, XDG_RUNTIME_DIR: directory, ...user && { USER: user.name } },
  });
}

/** Starts a manager that keeps its PostgreSQL in `pg` below the directory. */
export async function startPgService(directory: string, port: number, words: readonly string[]): Promise<PgService> {
  await Deno.mkdir(directory, { recursive: true });
  await chownToNodeUser(directory);
  let process = startAsPostgres(directory, words);
  const kill = async (): Promise<void> => {
    for (const pid of pidsInDirectory(directory)) sendSignal(pid, "SIGKILL");
    await Promise.all([process.kill(), endAllIn(directory)]);
  };
  return {
    port,
    dataDir: join(directory, "pg"),
    kill,
    freeze: () => freezeAllIn(directory),
    restart: () => {
      process = startAsPostgres(directory, words);
    },
    query: async (sql) => {
      const address = { host: "127.0.0.1", port };
      using connection = await connectPostgres({ address });
      return await connection.query(sql);
    },
    output: () => process.output(),
    [Symbol.asyncDispose]: kill,
  };
}

/** Makes a temporary directory of PostgreSQL's user, which the stack removes. */
export async function makeServiceRoot(stack: AsyncDisposableStack): Promise<string> {
  const root = await Deno.realPath(await Deno.makeTempDir({ prefix: "pgraft-" }));
  stack.defer(() => Deno.remove(root, { recursive: true }));
  await chownToNodeUser(root);
  return root;
}
