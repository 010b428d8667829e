import { join } from "node:path";
import { sendSignal } from "../../../base/mod.ts";
import { type Binaries, findBinaries, formatSettings } from "../../../pg/instance/mod.ts";
import { giveToNodes, runAsNodeUser, until } from "../nodes/mod.ts";
import { endAllIn } from "../postgres/cluster.ts";
import { connectPostgres, type WireConnection } from "../postgres/mod.ts";
import { MATRIX_PARAMETERS } from "./states.ts";

/** One PostgreSQL as initdb makes it, without pgraft. */
export class PlainServer implements AsyncDisposable {
  readonly binaries: Binaries;
  readonly #root: string;

  constructor(binaries: Binaries, root: string) {
    this.binaries = binaries;
    this.#root = root;
  }

  static async start(): Promise<PlainServer> {
    const root = await Deno.makeTempDir();
    await giveToNodes(root);
    const server = new PlainServer(await findBinaries(null), root);
    await server.#run("initdb", "--username=postgres", "--auth=trust", "--no-sync");
    const settings = Object.entries({ ...MATRIX_PARAMETERS, listen_addresses: "", unix_socket_directories: root });
    await Deno.writeTextFile(join(root, "pg/postgresql.conf"), formatSettings(new Map(settings)), { append: true });
    await server.#run("pg_ctl", "start", "-l", join(root, "log"));
    using session = await server.connect("postgres");
    await session.query("create role app login");
    return server;
  }

  async #run(program: string, ...args: string[]): Promise<void> {
    await runAsNodeUser(join(this.binaries.dir, program), "-D", join(this.#root, "pg"), ...args);
  }

  connect(user: string): Promise<WireConnection> {
    return connectPostgres({ place: { socket: join(this.#root, ".s.PGSQL.5432") }, user });
  }

  restart(mode: "fast" | "immediate" = "fast"): Promise<void> {
    return this.#run("pg_ctl", "restart", "-m", mode, "-l", join(this.#root, "log"));
  }

  /** The postmaster then ends all other sessions, and recovers. */
  async killBackend(pid: number): Promise<void> {
    const countStarts = async (): Promise<number> =>
      (await Deno.readTextFile(join(this.#root, "log"))).split("ready to accept connections").length;
    const before = await countStarts();
    sendSignal(pid, "SIGKILL");
    await until(async () => await countStarts() > before || null, { what: "the plain server has recovered" });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await endAllIn(this.#root);
    await Deno.remove(this.#root, { recursive: true });
  }
}
