import { join } from "node:path";
import { sendSignal } from "../../../base/mod.ts";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { type Binaries, findBinaries, formatSettings } from "../../../pg/instance/mod.ts";
import { chownToNodeUser, until } from "../nodes/mod.ts";
import { findProgram, runTool } from "../programs.ts";
import { endAllIn } from "./cluster.ts";
import { connectPostgres, type WireConnection } from "./wire.ts";

/** One PostgreSQL server as initdb creates it, without pgraft. Disposal kills every process under `root` and removes it. */
export class PlainServer implements AsyncDisposable {
  readonly dataDir: string;
  /** Holds the data directory and the log, and belongs to the server's OS user. */
  readonly #home: string;

  protected constructor(readonly binaries: Binaries, readonly root: string) {
    this.#home = join(root, "pg");
    this.dataDir = join(this.#home, "data");
  }

  /** Starts a server that listens only on a private Unix socket. */
  static async startOnSocket(parameters: Readonly<Record<string, string>>): Promise<PlainServer> {
    const server = new PlainServer(await findBinaries(null), await Deno.makeTempDir());
    await server.initdb();
    const settings = new Map(
      Object.entries({ ...parameters, listen_addresses: "", unix_socket_directories: server.#home }),
    );
    await Deno.writeTextFile(join(server.dataDir, "postgresql.conf"), formatSettings(settings), { append: true });
    await server.control("start");
    return server;
  }

  protected async initdb(...flags: string[]): Promise<void> {
    await Deno.chmod(this.root, 0o755);
    await Deno.mkdir(this.#home);
    await chownToNodeUser(this.#home);
    await this.#runAsOwner("initdb", "--username=postgres", "--auth=trust", "--no-sync", ...flags);
  }

  /** Additional environment variables for PostgreSQL's programs. */
  protected environment(): Record<string, string> {
    return {};
  }

  async #runAsOwner(program: string, ...args: string[]): Promise<void> {
    const account = nodeAccount();
    const asOwner = account === null ? [] : [findProgram("runuser"), "-u", account.name, "--"];
    const command = [...asOwner, join(this.binaries.dir, program), "-D", "data", ...args];
    await runTool(command, { cwd: this.#home, env: this.environment() });
  }

  /** Runs a `pg_ctl` command, such as `stop --no-wait`. */
  control(command: string): Promise<void> {
    return this.#runAsOwner("pg_ctl", "-l", "server.log", ...command.split(" "));
  }

  /** Connects to the socket of {@linkcode PlainServer.startOnSocket}. */
  connect(user: string): Promise<WireConnection> {
    return connectPostgres({ address: { socket: join(this.#home, ".s.PGSQL.5432") }, user });
  }

  restart(mode: "fast" | "immediate" = "fast"): Promise<void> {
    return this.control(`restart -m ${mode}`);
  }

  /** The postmaster then ends all other sessions, and recovers. */
  async killBackend(pid: number): Promise<void> {
    const countStarts = async (): Promise<number> =>
      (await Deno.readTextFile(join(this.#home, "server.log"))).split("ready to accept connections").length;
    const before = await countStarts();
    sendSignal(pid, "SIGKILL");
    await until(async () => await countStarts() > before || null, { what: "the plain server has recovered" });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    // A process that starts between the two steps can create files again.
    await until(async () => {
      await endAllIn(this.root);
      await Deno.remove(this.root, { recursive: true });
      return true;
    }, { what: "the server's directory is removed" });
  }
}
