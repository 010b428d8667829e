/**
 * The demo's cluster, and the client whose writes measure the downtime of each fault.
 *
 * @module
 */
import { join } from "node:path";
import {
  freePorts,
  listenIfFree,
  nullIf,
  pause,
  pollUntil,
  present,
  type Random,
  randomHex,
  systemClock,
  systemRandom,
} from "../../base/mod.ts";
import type { ClusterJson } from "../../server/ha/schemas.ts";
import { compact } from "../framework/text.ts";
import { errorWithLogs, type LabOptions, type LabPostgres, launchCluster, writeSecret } from "../lab/cluster.ts";
import { LedgerWriter, type RowCheck, verifyRows, type WriterRecord } from "../lab/ledger.ts";
import { LocalNode } from "../lab/node.ts";
import { LabSession } from "../lab/session.ts";

const NODE_COUNT = 3;
const PORTS_PER_NODE = 5;
const HOST = "127.0.0.1";
/** A second loopback address. A listener there marks a port as taken, and leaves it free on 127.0.0.1. */
const RESERVATION_HOST = "127.0.0.2";
/** The role that clients of the demo connect as. */
const ROLE = "demo";
const TABLE = "demo_rows";
const PASSWORD_BYTES = 12;
const TOKEN_BYTES = 16;

/** Generous timeouts for a slow machine, not expected durations. */
const BOOTSTRAP_TIMEOUT_MS = 60_000;
const WAIT_MS = 40_000;
const SETUP_TIMEOUT_MS = 10_000;
const SETUP_TRIES = 5;
const SETUP_RETRY_MS = 500;
const POLL_MS = 25;
const VIEW_TIMEOUT_MS = 400;
/** The writer has short timeouts, because its waiting would count as downtime. */
const WRITER = { connectMs: 250, statementMs: 500, everyMs: 10, retryMs: 25 };

/**
 * Finds free ports that no other demo can choose. Free is not enough: a node binds its ports seconds later, and a
 * killed one leaves them free for a while.
 *
 * @param reservations Holds the ports until it is disposed of.
 */
export function reserveDemoPorts(
  count: number,
  reservations: DisposableStack,
  random: Random = systemRandom(),
): number[] {
  return freePorts(count, {
    random,
    isTaken: (port) => reservations.use(listenIfFree(port, RESERVATION_HOST)) === null,
  });
}

/** Checks that there is a primary, that all other nodes stream, and that commits are synchronous. */
export function isDemoHealthy({ primary, members, sync }: ClusterJson): boolean {
  if (primary === null || members.length !== NODE_COUNT || !sync?.required) return false;
  const standbys = members.filter(({ id }) => id !== primary.id);
  return standbys.every(({ role, state }) => role === "standby" && state === "streaming");
}

/** Three nodes on loopback, and a client that writes. */
export class Demo {
  readonly nodes: readonly LocalNode[];
  readonly password = randomHex(PASSWORD_BYTES);
  /** The address of the web UI, with a token. */
  webUiUrl = "";
  /** From the start of the nodes until a row was written. */
  writableMs = 0;
  /** How many rows were acknowledged since the last call of `mark()`. */
  rowsSinceMark = 0;
  #writer: LedgerWriter | null = null;
  #longestDowntimeMs = 0;
  #lastRowMs = 0;

  /** @param signal Ends all waiting. */
  constructor(
    readonly root: string,
    readonly postgres: LabPostgres,
    readonly signal: AbortSignal,
    portReservations: DisposableStack,
  ) {
    this.nodes = Array.from({ length: NODE_COUNT }, (_, index) => {
      const id = index + 1;
      const [raft = 0, api = 0, postgres = 0, readWrite = 0, readOnly = 0] = reserveDemoPorts(
        PORTS_PER_NODE,
        portReservations,
      );
      const ports = { raft, api, postgres, readWrite, readOnly };
      return new LocalNode(root, { id, host: HOST, ports, directory: join(root, `node${id}`) });
    });
  }

  /** Starts the nodes and the writer, and waits for the first row. */
  async start(say: LabOptions["say"]): Promise<void> {
    const { root, postgres, nodes } = this;
    const startedMs = performance.now();
    await say(`Starting three nodes with ${postgres.description}, in ${root}`);
    const tokenFile = join(root, "token");
    const token = await writeSecret(tokenFile, postgres, TOKEN_BYTES);
    this.webUiUrl = `http://${this.node(1).address("api")}/#demo&token=${token}`;
    await launchCluster(root, postgres, nodes, () => ({
      "cluster.name": "demo",
      "cluster.failover_timeout": "1s",
      "api.token_file": tokenFile,
      "postgresql.hba.demo": `host all ${ROLE} ${HOST}/32 scram-sha-256`,
    }));

    await say("The demo sets failover_timeout to 1 s; the default is 10 s");
    await say("Waiting for the nodes to elect a leader and create the database");
    await this.#createTable();

    this.#lastRowMs = performance.now();
    this.#writer = new LedgerWriter({
      ...WRITER,
      connect: () => this.connectToPrimary(WRITER.connectMs),
      insert: async (session, number) => {
        await session.run(`insert into ${TABLE} (number) values ($1)`, WRITER.statementMs, [String(number)]);
        this.#longestDowntimeMs = this.downtimeMs;
        this.#lastRowMs = performance.now();
        this.rowsSinceMark++;
      },
    });
    await this.waitForRows(1);
    this.writableMs = performance.now() - startedMs;
  }

  /** Creates the client's role and table, as the superuser over the primary's Unix socket. */
  async #createTable(): Promise<void> {
    // On a busy machine, the primary may change meanwhile.
    for (let tries = 1;; tries++) {
      const { primary } = await this.waitForView(
        "a primary takes writes",
        ({ primary, members }) => members.some(({ id, open }) => open && id === primary?.id),
        BOOTSTRAP_TIMEOUT_MS,
      );
      const { directory, ports } = this.node(primary?.id);
      using session = new LabSession({ path: join(directory, "run", `.s.PGSQL.${ports.postgres}`) });
      try {
        await session.run(
          `drop table if exists ${TABLE}; drop role if exists ${ROLE};
           create role ${ROLE} login createdb password '${this.password}';
           create table ${TABLE} (number bigint, at timestamptz default now());
           alter table ${TABLE} owner to ${ROLE}`,
          SETUP_TIMEOUT_MS,
        );
        return;
      } catch (error) {
        if (tries === SETUP_TRIES) throw error;
        await pause(systemClock(), SETUP_RETRY_MS, this.signal);
      }
    }
  }

  async stop(say: LabOptions["say"]): Promise<void> {
    await this.#writer?.stop();
    await say("Stopping the nodes");
    await Promise.all(this.nodes.map((node) => node.stop()));
  }

  node(id?: number): LocalNode {
    return present(this.nodes.find((node) => node.id === id), `node ${id}`);
  }

  get writer(): LedgerWriter {
    return present(this.#writer, "the writer");
  }

  /** How long ago the last row was acknowledged. */
  get sinceLastRowMs(): number {
    return performance.now() - this.#lastRowMs;
  }

  /** The longest time without an acknowledged row since the mark, including an ongoing outage. */
  get downtimeMs(): number {
    return Math.max(this.#longestDowntimeMs, this.sinceLastRowMs);
  }

  /** Starts a new measurement. */
  mark(): void {
    this.#longestDowntimeMs = 0;
    this.rowsSinceMark = 0;
  }

  /** Returns the most authoritative view of the running nodes: one with a quorum, then the highest term. */
  async view(): Promise<ClusterJson | null> {
    const views = compact(await Promise.all(this.nodes.map((node) => node.view(VIEW_TIMEOUT_MS))));
    return views.sort((a, b) => Number(b.has_quorum) - Number(a.has_quorum) || b.term - a.term)[0] ?? null;
  }

  /** Polls until `read` returns a value. Returns null on timeout, and throws if the demo is stopped. */
  async poll<T>(read: () => T | null | Promise<T | null>, timeoutMs = WAIT_MS): Promise<T | null> {
    const result = await pollUntil(read, { clock: systemClock(), timeoutMs, everyMs: POLL_MS, signal: this.signal });
    this.signal.throwIfAborted();
    return result;
  }

  /** Waits until the cluster's state meets a condition. Throws on timeout, or if a node exits unexpectedly. */
  async waitForView(what: string, isMet: (view: ClusterJson) => boolean, timeoutMs = WAIT_MS): Promise<ClusterJson> {
    const result = await this.poll(async () => {
      const view = await this.view();
      if (view && isMet(view)) return view;
      return this.nodes.some(({ condition }) => condition === "ended") ? "ended" : null;
    }, timeoutMs);
    if (result !== null && result !== "ended") return result;

    const cause = result === "ended" ? "A node exited" : `Timed out after ${timeoutMs} ms`;
    throw await errorWithLogs(`${cause} while waiting until ${what}`, this.nodes);
  }

  /** Waits until this many rows were acknowledged since the mark. */
  async waitForRows(count: number): Promise<void> {
    if (await this.poll(() => this.rowsSinceMark >= count || null)) return;
    throw new Error(`Only ${this.rowsSinceMark} of ${count} rows were acknowledged within ${WAIT_MS} ms`);
  }

  connect({ host, ports }: LocalNode): LabSession {
    return new LabSession({ host, port: ports.postgres, user: ROLE, pass: this.password });
  }

  /** Connects to the primary. All servers are tried in parallel, because a frozen one never responds. */
  async connectToPrimary(timeoutMs: number): Promise<LabSession> {
    const sessions = this.nodes.map((node) => this.connect(node));
    const primary = await Promise.any(sessions.map(async (session) => {
      if (await session.isStandby(timeoutMs)) throw new Error("It is a standby");
      return session;
    })).catch(nullIf(AggregateError));

    for (const session of sessions) {
      if (session !== primary) session[Symbol.dispose]();
    }
    if (primary) return primary;
    throw new Error("No server takes writes");
  }

  /** Compares a server's rows with the writer's record. */
  verify(session: LabSession, record: WriterRecord = this.writer): Promise<RowCheck> {
    return verifyRows(session, record, TABLE);
  }
}
