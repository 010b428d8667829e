import { join } from "node:path";
import { messageOf, pause, pollUntil, present, systemClock } from "../../base/mod.ts";
import { formatCell, type TableCell, tableLines } from "../../cli/ctl/table.ts";
import { compact, type Paint } from "../../cli/framework/text.ts";
import { errorWithLogs, findLabPostgres, type LabOptions, launchCluster } from "../../cli/lab/cluster.ts";
import { createLabDirectory, removeStaleDirectories } from "../../cli/lab/directory.ts";
import { verifyRows } from "../../cli/lab/ledger.ts";
import { LabNode } from "../../cli/lab/node.ts";
import type { LabSession } from "../../cli/lab/session.ts";
import { chownToAccount } from "../../server/platform/os/root_files.ts";
import type { ClusterJson, MemberJson } from "../../server/status/schemas.ts";
import { CLIENT, StandClient } from "./client.ts";
import { removeStandDirectory, StandClock, StandDisk, StandMachine } from "./machine.ts";
import { type LinkFilter, StandNetwork, WHOLE_LINK } from "./network.ts";
import { runSystemProgram, STAND_PORTS, type StandLayout, StandRefusal } from "./system.ts";

/**
 * The fault stand: a cluster whose nodes have their own network, disk and clock, and clients that keep a ledger.
 * `docs/internals/faults.md` describes it.
 */

/** Generous for a slow machine, and shorter than the clients' statement timeout. */
export const EXPECT_TIMEOUT_MS = 75_000;
/** How long a copy takes depends on its size. One that has moved this recently gets another wait, up to so many. */
const CATCH_UP = { movedMs: 10_000, maxWaits: 4 };
const POLL_MS = 200;
const MAX_VIOLATIONS = 100;
/** A client whose statement takes longer is shown as waiting. */
const WAITING_MS = 1000;
const COLUMNS = ["NODE", "HEARS", "TERM", "LEADER", "PRIMARY", "STATE", "CLIENT", "FAULTS"];

interface StandOptions extends LabOptions {
  readonly layout: StandLayout;
  /** The command line of pgraft. */
  readonly program: readonly string[];
  /** The command line with which the nodes start at first, if it is another. */
  readonly firstProgram?: readonly string[] | undefined;
  /** Whether the nodes archive to a directory that no fault reaches. */
  readonly hasBackups?: boolean;
  /** False for measurements: a clock that can be set slows every process. */
  readonly hasOwnClocks?: boolean;
  /** Ends all waiting. */
  readonly signal: AbortSignal;
  /** Called for each row that is acknowledged through a router. */
  readonly onAcknowledged?: () => void;
}

/** Disposal removes all of a stand. The process must have a private network. */
export class Stand implements AsyncDisposable {
  readonly printLine: LabOptions["printLine"];
  readonly signal: AbortSignal;
  readonly network: StandNetwork;
  readonly machines: StandMachine[] = [];
  readonly clients: StandClient[] = [];
  root = "";
  /** The view to which words such as `primary` refer. */
  roles: ClusterJson | null = null;
  readonly #stack = new AsyncDisposableStack();
  /** The busy loops that starve the processors. */
  readonly #hogs: Deno.ChildProcess[] = [];
  /** The violations that clients have observed. */
  readonly #violations: string[] = [];
  /** The highest timeline that has acknowledged a row. Each change of primary brings a higher one. */
  #timeline = 0;

  constructor(readonly options: StandOptions) {
    const { raftPorts, network } = options.layout;
    this.printLine = options.printLine;
    this.signal = options.signal;
    this.network = new StandNetwork(raftPorts.map((_, at) => at + 1), network);
  }

  /** All machines but the witness. */
  get dataMachines(): StandMachine[] {
    return this.machines.filter(({ id }) => id !== this.options.layout.spread?.witness);
  }

  /** A node's zone or site, if the stand has any. */
  placeOf(id = 0): string | undefined {
    return this.options.layout.spread?.places[id - 1];
  }

  #distanceMs(from: number, to: number): number {
    return this.placeOf(from) === this.placeOf(to) ? 0 : (this.options.layout.spread?.roundTripMs ?? 0) / 2;
  }

  /** Ends the faults of all links. The distance between zones or sites stays. */
  async mendLinks(): Promise<void> {
    const { spread } = this.options.layout;
    const isLong: LinkFilter = (from, to) => this.#distanceMs(from, to) > 0;
    await this.network.change((from, to) => !isLong(from, to), WHOLE_LINK);
    if (spread) await this.network.change(isLong, { ...WHOLE_LINK, delayMs: spread.roundTripMs / 2 });
  }

  /** Runs `pgraft ctl` on a machine, and returns its output. */
  ctl({ node }: StandMachine, ...args: readonly string[]): Promise<string> {
    const [program = "", ...flags] = this.options.program;
    return runSystemProgram(program, ...flags, "ctl", "--api", join(node.directory, "api.sock"), ...args);
  }

  /** Starts the cluster and its clients, and waits until it is healthy. */
  async start(): Promise<void> {
    const { printLine, network, machines, options: { layout, program, firstProgram, hasBackups } } = this;
    const root = this.root = this.#stack.adopt(await createLabDirectory("pgraft-stand-"), removeStandDirectory);
    for (const swept of await removeStaleDirectories(root, removeStandDirectory)) {
      await printLine(`Cleared away ${swept}, left by a stand that was killed`);
    }
    const postgres = await findLabPostgres(root, this.options);
    await printLine(`Starting ${layout.raftPorts.length} nodes with ${postgres.description}, in ${root}`);
    await this.#stack.use(network).start();
    const backups = join(root, "backups");
    await Deno.mkdir(backups, { mode: 0o700 });
    if (postgres.account) chownToAccount(backups, postgres.account);
    const binDirs = new Map<number, string>();
    for (const [at, raft] of layout.raftPorts.entries()) {
      const id = at + 1;
      const disk = new StandDisk(join(root, `disk${id}`));
      await disk.create();
      const clock = new StandClock(join(root, `clock${id}`), this.options.hasOwnClocks);
      binDirs.set(id, await clock.wrapPrograms(postgres.binDir, join(root, `bin${id}`)));
      const node = new LabNode(root, {
        id,
        host: network.hostOf(id),
        ports: { ...STAND_PORTS, raft },
        directory: join(disk.path, "node"),
      });
      const machine = this.#stack.use(new StandMachine(node, disk, clock, network.enter(id)));
      machine.install(firstProgram ?? program);
      machines.push(machine);
    }
    const nodes = machines.map(({ node }) => node);
    await launchCluster(root, postgres, nodes, ({ id }) => ({
      "cluster.name": "stand",
      ...layout.spread && { [`node.${layout.spread.kind}`]: present(this.placeOf(id), "its place") },
      ...id === layout.spread?.witness && { "postgresql.managed": "false" },
      "log.level": layout.logLevel,
      "postgresql.bin_dir": present(binDirs.get(id), "its programs"),
      "postgresql.parameters.max_wal_size": "128MB",
      // A killed server leaves nothing outside its directory.
      "postgresql.parameters.dynamic_shared_memory_type": "sysv",
      // Only the stand's own processes are in this network.
      "postgresql.hba.stand": `host all postgres ${layout.network}.0/24 trust`,
      ...hasBackups && { "backup.repository": backups, "backup.test_interval": "0", "backup.keep_for": "10min" },
    }));
    // All standbys clone at once, onto one real disk.
    this.roles = await this.expectHealthy(nodes.length * EXPECT_TIMEOUT_MS).catch(async (error) => {
      throw await errorWithLogs(messageOf(error), nodes);
    });
    await this.mendLinks();
    if (layout.spread?.kind === "zone") {
      await this.ctl(present(machines[0], "a machine"), "config", "set", "survive=zone", "--yes");
      this.roles = await this.expectHealthy();
    }
    await this.expect(
      "the clients have a table",
      () =>
        Promise.any(
          machines.map((one) =>
            one.query("create table if not exists stand_rows (client text, number bigint)", EXPECT_TIMEOUT_MS)
          ),
        ),
    );
    for (const machine of this.dataMachines) {
      this.#startClient(machine, "router", STAND_PORTS.readWrite);
      this.#startClient(machine, "direct", STAND_PORTS.postgres);
    }
  }

  #startClient(machine: StandMachine, via: StandClient["via"], port: number): void {
    const { id } = machine;
    const insert = async (session: LabSession, number: number): Promise<void> => {
      const newest = this.#timeline;
      const [row] = await session.run(
        `insert into stand_rows values ('${via}${id}', ${number})
           returning left(pg_walfile_name(pg_current_wal_lsn()), 8) as timeline`,
        CLIENT.statementMs,
      );
      const timeline = parseInt(String(row?.["timeline"]), 16);
      if (timeline < newest && this.#violations.length < MAX_VIOLATIONS) {
        this.#violations.push(
          `Two primaries at ${new Date().toISOString()}: timeline ${timeline} took a write after timeline ${newest}`,
        );
      }
      this.#timeline = Math.max(this.#timeline, timeline);
      if (via === "router") this.options.onAcknowledged?.();
    };
    this.clients.push(new StandClient(id, via, () => machine.connect(port), insert));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await using _machines = this.#stack;
    await this.setHogs(0);
    await Promise.all(this.clients.map((one) => one.stop()));
  }

  /** Returns the violations in a server's rows, and those that clients have observed. */
  async findViolations(server: LabSession): Promise<string[]> {
    const found = [...this.#violations];
    for (const { id, via, writer } of this.clients) {
      const { lost, twice } = await verifyRows(
        server,
        writer,
        `(select * from stand_rows where client = '${via}${id}') own`,
      );
      if (lost !== 0 || twice !== 0) {
        found.push(`The ${via} client of node ${id} has lost ${lost} acknowledged rows, and has ${twice} twice`);
      }
    }
    return found;
  }

  /** Resolves words such as `primary` to machines; without words, it uses `fallback`. */
  named(words: readonly string[], fallback = "primary"): StandMachine[] {
    const names = (words.length > 0 ? words : [fallback]).flatMap((word) => word.toLowerCase().split(","));
    return [
      ...new Set(names.flatMap((name) =>
        this.#idsOf(name).map((id) => {
          const machine = this.machine(id);
          if (machine) return machine;
          throw new StandRefusal(
            `There is no node "${name}"; name 1 to ${this.machines.length}, primary, leader, standby1, standbys or all`,
          );
        })
      )),
    ];
  }

  machine(id?: number): StandMachine | undefined {
    return this.machines.find((one) => one.id === id);
  }

  #idsOf(word: string): (number | undefined)[] {
    const primary = this.roles?.primary?.id;
    const all = this.machines.map(({ id }) => id);
    const standbys = this.dataMachines.map(({ id }) => id).filter((id) => id !== primary);
    const near = all.filter((id) => this.placeOf(id) === this.placeOf(primary));
    const far = standbys.filter((id) => !near.includes(id));
    if (word === "near") return near;
    if (word === "far" && far.length > 0) return far;
    if (/^far\d$/.test(word)) return [far[Number(word.at(-1)) - 1]];
    if (word === "all") return all;
    if (word === "standbys") return standbys;
    if (word === "primary") return [primary];
    if (word === "leader") return [this.roles?.leader_id];
    const standby = /^standby(\d?)$/.exec(word);
    return [standby ? standbys[Number(standby[1] || 1) - 1] : Number(word)];
  }

  /** The view of the newest leader; null if no node leads. */
  async leadingView(): Promise<ClusterJson | null> {
    const views = await Promise.all(this.machines.map((one) => one.view()));
    return compact(views.filter((view, at) => view?.leader_id === at + 1)).sort((a, b) => b.term - a.term)[0] ?? null;
  }

  pause(ms: number): Promise<void> {
    return pause(systemClock(), ms, this.signal);
  }

  /** Polls `look` until it returns neither null nor false. An error counts as "not yet". */
  async expect<T>(
    what: string,
    look: () => T | null | false | Promise<T | null | false>,
    timeoutMs = EXPECT_TIMEOUT_MS,
  ): Promise<T> {
    let last = "";
    const found = await pollUntil(() =>
      Promise.try(look).then((value) => value === false ? null : value, (error) => {
        last = `: ${messageOf(error)}`;
        return null;
      }), { clock: systemClock(), timeoutMs, everyMs: POLL_MS, signal: this.signal });
    this.signal.throwIfAborted();
    if (found !== null) return found;
    throw new Error(`Waited ${timeoutMs / 1000} s in vain until ${what}${last}`);
  }

  /** Waits until every node serves, those of the primary's site vote, and the sync rule names all that it should. */
  async expectHealthy(timeoutMs?: number): Promise<ClusterJson> {
    let last = { name: "", position: "", movedAtMs: -Infinity };
    const onAiling = ({ name, role, transfer_progress, lsn }: MemberJson): void => {
      const position = `${transfer_progress?.done_bytes} ${lsn}`;
      if (role === "primary" || name === last.name && position === last.position) return;
      last = { name, position, movedAtMs: name === last.name ? performance.now() : -Infinity };
    };
    for (let waits = 1;; waits++) {
      try {
        return await this.#waitForHealth(onAiling, timeoutMs);
      } catch (error) {
        this.signal.throwIfAborted();
        if (waits === CATCH_UP.maxWaits || performance.now() - last.movedAtMs > CATCH_UP.movedMs) throw error;
        await this.options.printLine(`${last.name} still catches up`);
      }
    }
  }

  #waitForHealth(onAiling: (member: MemberJson) => void, timeoutMs?: number): Promise<ClusterJson> {
    const size = this.machines.length;
    return this.expect("the cluster is healthy", async () => {
      const view = await this.leadingView();
      if (!view?.primary || !view.sync) throw new Error(view?.service?.text ?? "There is no leader");
      const { members, sync, layout } = view;
      const primary = members.find(({ id }) => id === view.primary?.id);
      const ailing = members.find((one) =>
        (one.raft === "learner") === (one.site === primary?.site) || one.task?.state === "running" ||
        one.status_message ||
        !(one.kind === "witness" ? one.raft !== "unavailable" : one.open || one.state === "streaming")
      );
      if (ailing) {
        onAiling(ailing);
        throw new Error(`${ailing.name} is ${ailing.state}; ${ailing.status_message ?? ailing.raft}`);
      }
      const local = members.filter(({ kind, site }) => kind === "database" && site === primary?.site);
      const isGuarded = sync.mode === "off"
        ? sync.required === 0
        : layout?.survive === "zone"
        ? layout.zones?.survives &&
          local.every(({ id, zone }) => sync.standbys.includes(id) === (zone !== primary?.zone))
        : sync.standbys.length === local.length - 1 && sync.required === Math.floor(local.length / 2);
      return members.length === size && isGuarded ? view : null;
    }, timeoutMs);
  }

  /** Sets the number of busy loops. Each ends by itself if the stand is killed. */
  async setHogs(count: number): Promise<void> {
    for (const hog of this.#hogs.splice(count)) await hog[Symbol.asyncDispose]();
    while (this.#hogs.length < count) {
      this.#hogs.push(
        new Deno.Command("sh", {
          args: ["-c", "while kill -0 $PPID; do :; done"],
          stdin: "null",
          stderr: "null",
          detached: true,
        }).spawn(),
      );
    }
  }

  /** Draws a row for each node: whose packets reach it, what it believes, and what its router's client gets. */
  async draw(paint: Paint): Promise<string[]> {
    const rows = await Promise.all(this.machines.map((one) => this.#row(one)));
    const acknowledged = this.clients.reduce((sum, { writer }) => sum + writer.acknowledged, 0);
    return [...tableLines(COLUMNS, rows, paint), `${acknowledged} rows acknowledged`];
  }

  async #row(machine: StandMachine): Promise<TableCell[]> {
    const { id, node, disk, clock, frozen } = machine;
    const view = await machine.view();
    const heard = this.machines.map((other) => {
      const link = this.network.link(other.id, id);
      if (!link) return ".";
      return link.isCut || other.node.condition !== "running" ? "x" : other.id;
    });
    const own = view?.members.find((one) => one.id === id);
    const state = own?.role !== "primary" ? own?.state : own.open ? "primary" : "closed";
    const links = this.network.links.filter(({ to }) => to === id);
    const faults = compact([
      node.condition !== "running" && node.condition,
      ...[...frozen].map((part) => `${part} frozen`),
      disk.state !== "ok" && `disk ${disk.state}`,
      clock.offsetSeconds !== 0 && `clock ${clock.offsetSeconds} s`,
      links.some(({ from, delayMs }) => delayMs > this.#distanceMs(from, id)) && "slow",
      links.some(({ lossPercent }) => lossPercent > 0) && "loss",
    ]);
    return [
      ...[id, heard.join(" "), view?.term, view?.leader_id || null, view?.primary?.id, state].map(formatCell),
      clientCell(this.clients.find((one) => one.id === id && one.via === "router")),
      { text: faults.join(", "), style: "red" },
    ];
  }
}

function clientCell(client?: StandClient): TableCell {
  if (!client) return formatCell(null);
  const waitedMs = performance.now() - (client.waitingSinceMs ?? Infinity);
  if (waitedMs > WAITING_MS) return { text: `waits ${Math.round(waitedMs / 1000)} s`, style: "yellow" };
  return client.outcome === "writes" ? { text: "writes", style: "green" } : { text: "fails", style: "red" };
}
