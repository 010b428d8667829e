import { join } from "node:path";
import { formatSettings } from "../../../pg/instance/config/syntax.ts";
import { parseLsn, present, removeIfExists, sendSignal } from "../../../base/mod.ts";
import { allocatePorts } from "../../kits/base/ports.ts";
import { chownToNodeUser, runAsNodeUser } from "../../kits/nodes/mod.ts";
import { endAllIn } from "../../kits/postgres/cluster.ts";
import { pidsInDirectory, type WireAddress, type WireConnection } from "../../kits/postgres/mod.ts";
import { noteSharedMemory } from "../../kits/postgres/shared_memory.ts";
import { findProgram } from "../../kits/programs.ts";
import type { Contender, Setup } from "./contender.ts";
import { ask, connectAt, HOST, LONG_MS, poll } from "./sql.ts";

/** Each try costs the server a process. */
const READY_POLL_MS = 50;

interface Server {
  readonly port: number;
  readonly dataDir: string;
}

/**
 * The floor: plain servers, operated with PostgreSQL's own programs by a script that knows what has happened. It detects
 * nothing, agrees on nothing, and has its sessions open beforehand.
 */
export class ByHand implements Contender {
  readonly #root: string;
  readonly #servers: readonly Server[];
  readonly #sessions = new Map<Server, WireConnection>();
  #primary: Server;
  #former: Server;

  constructor(root: string, members: number) {
    this.#root = root;
    this.#servers = allocatePorts(members).map((port) => ({ port, dataDir: join(root, String(port)) }));
    this.#primary = this.#former = present(this.#servers[0], "a server");
  }

  static async start({ members, parameters, dir }: Setup): Promise<ByHand> {
    const root = await Deno.realPath(await Deno.makeTempDir({ prefix: "pgraft-floor-", ...dir && { dir } }));
    await chownToNodeUser(root);
    const made = new ByHand(root, members);
    const { dataDir } = made.#primary;
    await runAsNodeUser(findProgram("initdb"), "-D", dataDir, "-U", "postgres", "-A", "trust", "--data-checksums");
    const settings = new Map(Object.entries({
      ...parameters,
      listen_addresses: HOST,
      unix_socket_directories: "",
      synchronous_standby_names: members > 1 ? `ANY ${members >> 1} (*)` : "",
      wal_log_hints: "on",
      wal_keep_size: "2GB",
      wal_retrieve_retry_interval: "100ms",
      max_wal_senders: "20",
    }));
    await Deno.writeTextFile(join(dataDir, "postgresql.conf"), formatSettings(settings), { append: true });
    await made.#start(made.#primary);
    for (const server of made.#standbys) await made.#copy(server);
    return made;
  }

  get #standbys(): Server[] {
    return this.#servers.filter((one) => one !== this.#primary);
  }

  hosts(): WireAddress[] {
    return this.#servers.map(({ port }) => ({ host: HOST, port }));
  }

  primaryPort(): Promise<number> {
    return Promise.resolve(this.#primary.port);
  }

  async #launch({ dataDir, port }: Server): Promise<void> {
    await runAsNodeUser(
      findProgram("pg_ctl"),
      "start",
      "-W",
      "-D",
      dataDir,
      "-l",
      `${dataDir}.log`,
      "-o",
      `-p ${port}`,
    );
  }

  async #start(server: Server): Promise<void> {
    await this.#launch(server);
    await poll(() => ask(server.port, "select true"), READY_POLL_MS);
  }

  async #startStandby(server: Server): Promise<void> {
    await runAsNodeUser("touch", join(server.dataDir, "standby.signal"));
    await Deno.writeTextFile(join(server.dataDir, "postgresql.auto.conf"), `${upstreamOf(this.#primary)}\n`);
    await this.#start(server);
  }

  async #stop({ dataDir }: Server, signal: Deno.Signal): Promise<void> {
    sendSignal(parseInt(await Deno.readTextFile(join(dataDir, "postmaster.pid"))), signal);
    await poll(() => Deno.stat(join(dataDir, "postmaster.pid")).then(() => null, () => true));
  }

  #kill(servers: readonly Server[]): number {
    const pids = servers.flatMap(({ dataDir }) => pidsInDirectory(dataDir));
    noteSharedMemory(pids);
    const nowMs = performance.now();
    for (const signal of ["SIGSTOP", "SIGKILL"] as const) for (const pid of pids) sendSignal(pid, signal);
    return nowMs;
  }

  async #removeLock({ dataDir }: Server): Promise<void> {
    await poll(() => pidsInDirectory(dataDir).length === 0 || null);
    await removeIfExists(join(dataDir, "postmaster.pid"));
  }

  async #run(server: Server, sql: string): Promise<string> {
    return (await present(this.#sessions.get(server), "a session").query(sql, LONG_MS)).rows[0]?.[0] ?? "";
  }

  async #pointAt(server: Server, upstream: Server | null): Promise<void> {
    await this.#run(server, `alter system set ${upstreamOf(upstream)}`);
    await this.#run(server, "select pg_reload_conf()");
  }

  async #promote(winner: Server): Promise<void> {
    const others = this.#standbys.filter((one) => one !== winner);
    [this.#former, this.#primary] = [this.#primary, winner];
    await Promise.all([
      this.#run(winner, "select pg_promote(false)"),
      ...others.map((one) => this.#pointAt(one, winner)),
    ]);
  }

  async killPrimary(): Promise<number> {
    const startMs = this.#kill([this.#primary]);
    const ends = await Promise.all(this.#standbys.map(async (server) => {
      await this.#pointAt(server, null);
      await poll(async () => await this.#run(server, "select count(*) from pg_stat_wal_receiver") === "0" || null, 2);
      return parseLsn(await this.#run(server, "select pg_last_wal_receive_lsn()")) ?? 0;
    }));
    await this.#promote(present(this.#standbys[ends.indexOf(Math.max(...ends))], "the winner"));
    return startMs;
  }

  async rejoin(): Promise<void> {
    const former = this.#former;
    await this.#removeLock(former);
    await this.#run(this.#primary, "checkpoint");
    const source = `--source-server=host=${HOST} port=${this.#primary.port} user=postgres`;
    await runAsNodeUser(findProgram("pg_rewind"), "-D", former.dataDir, source);
    await this.#startStandby(former);
  }

  async switchOver(): Promise<void> {
    await this.#run(this.#primary, "checkpoint");
    await this.#stop(this.#primary, "SIGINT");
    await this.#promote(present(this.#standbys[0], "a standby"));
  }

  async killAll(): Promise<void> {
    this.#kill(this.#servers);
    for (const server of this.#servers) await this.#removeLock(server);
  }

  /** One plain server's crash recovery. */
  powerOn(): Promise<void> {
    return this.#start(this.#primary);
  }

  /** Until the first commit that a standby has confirmed. */
  async powerOnAll(): Promise<void> {
    await Promise.all([this.#start(this.#primary), ...this.#standbys.map((one) => this.#launch(one))]);
    await ask(this.#primary.port, "select pg_logical_emit_message(true, 'bench', '')");
  }

  async #copy(server: Server): Promise<void> {
    const source = ["-h", HOST, "-p", String(this.#primary.port), "-U", "postgres"];
    await runAsNodeUser(findProgram("pg_basebackup"), ...source, "-D", server.dataDir, "--checkpoint=fast");
    await this.#startStandby(server);
  }

  async clone(): Promise<void> {
    const server = present(this.#standbys.at(-1), "a standby");
    await this.#stop(server, "SIGINT");
    await Deno.rename(server.dataDir, join(this.#root, "old"));
    await this.#copy(server);
  }

  async settle(): Promise<void> {
    await runAsNodeUser("rm", "-rf", join(this.#root, "old"));
    for (const server of this.#standbys) {
      if (pidsInDirectory(server.dataDir).length === 0) await this.#startStandby(server);
    }
    for (const server of this.#servers) {
      this.#sessions.get(server)?.[Symbol.dispose]();
      this.#sessions.set(server, await poll(() => connectAt(server.port).catch(() => null), READY_POLL_MS));
    }
  }

  trace(): string {
    return "";
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const session of this.#sessions.values()) session[Symbol.dispose]();
    await endAllIn(this.#root);
    await Deno.remove(this.#root, { recursive: true });
  }
}

function upstreamOf(server: Server | null): string {
  return `primary_conninfo = '${server ? `host=${HOST} port=${server.port} user=postgres` : ""}'`;
}
