import { messageOf, pause, systemClock } from "../../base/mod.ts";
import {
  type DemoConnection,
  type DemoTarget,
  openDemoConnection,
} from "../demo/writer.ts";

/** As patient as an application: it is the router's job to end a session with a lost primary. */
const STATEMENT_TIMEOUT_MS = 90_000;
const BETWEEN_ROWS_MS = 100;
const BETWEEN_TRIES_MS = 250;
/** A client stops when it has this many inserts with an unknown outcome. */
const MAX_DOUBTFUL = 100_000;
const MAX_VIOLATIONS = 100;
const CHECK_TIMEOUT_MS = 30_000;

/** The clients' table. */
export const STAND_TABLE =
  "create table if not exists stand_rows (client text, number bigint)";

/** A client that inserts numbered rows, through its node's router or straight into its node's PostgreSQL. */
export interface StandClient {
  readonly id: number;
  readonly via: "router" | "direct";
  readonly target: DemoTarget;
  /** The last insert that has ended. */
  last: number;
  readonly doubtful: number[];
  /** When the last acknowledged insert was sent. */
  acknowledgedSentMs: number;
  /** When the statement in progress was sent. */
  waitingSinceMs: number | null;
  /** The last result, in words. */
  outcome: string;
  connection: DemoConnection | null;
}

/** All clients of a stand. */
export interface StandClients extends AsyncDisposable {
  readonly all: readonly Readonly<StandClient>[];
  /** Returns what is wrong with a server's rows, or was seen wrong by a client. */
  check(server: DemoConnection): Promise<string[]>;
}

interface Shared {
  readonly signal: AbortSignal;
  readonly violations: string[];
  readonly onAcknowledged: () => void;
  /** The highest timeline that has acknowledged a row. Each change of primary brings a higher one. */
  timeline: number;
}

async function insert(
  client: StandClient,
  connection: DemoConnection,
  shared: Shared,
): Promise<void> {
  const number = client.last + 1;
  const [sentMs, newest] = [performance.now(), shared.timeline];
  try {
    const [row] = await connection.run(
      `insert into stand_rows values ('${client.via}${client.id}', ${number}) returning left(pg_walfile_name(pg_current_wal_lsn()), 8) as timeline`,
      [],
      STATEMENT_TIMEOUT_MS,
    );
    const timeline = parseInt(String(row?.["timeline"]), 16);
    if (timeline < newest && shared.violations.length < MAX_VIOLATIONS) {
      shared.violations.push(
        `Two primaries at ${
          new Date().toISOString()
        }: timeline ${timeline} took a write after timeline ${newest}`,
      );
    }
    shared.timeline = Math.max(shared.timeline, timeline);
    client.acknowledgedSentMs = sentMs;
    client.outcome = "writes";
    if (client.via === "router") shared.onAcknowledged();
  } catch (error) {
    client.doubtful.push(number);
    throw error;
  } finally {
    client.last = number;
  }
}

async function runClient(client: StandClient, shared: Shared): Promise<void> {
  const { signal } = shared;
  while (!signal.aborted && client.doubtful.length < MAX_DOUBTFUL) {
    const connection = client.connection ??= openDemoConnection(client.target);
    client.waitingSinceMs = performance.now();
    try {
      const [row] = client.outcome === "writes" ? [] : await connection.run(
        "select pg_is_in_recovery() as standby",
        [],
        STATEMENT_TIMEOUT_MS,
      );
      if (row?.["standby"]) client.outcome = "read-only";
      else await insert(client, connection, shared);
    } catch (error) {
      client.outcome = messageOf(error);
      connection.close();
      client.connection = null;
    }
    client.waitingSinceMs = null;
    await pause(
      systemClock(),
      client.outcome === "writes" ? BETWEEN_ROWS_MS : BETWEEN_TRIES_MS,
      signal,
    );
  }
}

async function checkRows(
  server: DemoConnection,
  { id, via, last, doubtful }: StandClient,
): Promise<string[]> {
  const acknowledged = last - doubtful.length;
  const [row] = await server.run(
    `select count(distinct number) filter (where number <> all ('{${doubtful}}'::bigint[])) as held, count(*) - count(distinct number) as twice
     from stand_rows where client = '${via}${id}' and number <= ${last}`,
    [],
    CHECK_TIMEOUT_MS,
  );
  const [lost, twice] = [
    acknowledged - Number(row?.["held"]),
    Number(row?.["twice"]),
  ];
  return lost === 0 && twice === 0 ? [] : [
    `The ${via} client of node ${id} has lost ${lost} acknowledged rows, and has ${twice} twice`,
  ];
}

/** Starts the clients. `onAcknowledged` is called for each row that came through a router. */
export function startStandClients(
  places: readonly Pick<StandClient, "id" | "via" | "target">[],
  onAcknowledged: () => void,
): StandClients {
  const stopping = new AbortController();
  const shared: Shared = {
    signal: stopping.signal,
    violations: [],
    onAcknowledged,
    timeline: 0,
  };
  const all = places.map((place): StandClient => ({
    ...place,
    last: 0,
    doubtful: [],
    acknowledgedSentMs: 0,
    waitingSinceMs: null,
    outcome: "connects",
    connection: null,
  }));
  const running = Promise.all(all.map((client) => runClient(client, shared)));
  return {
    all,
    async check(server): Promise<string[]> {
      const found = [...shared.violations];
      for (const client of all) found.push(...await checkRows(server, client));
      return found;
    },
    async [Symbol.asyncDispose](): Promise<void> {
      stopping.abort();
      for (const { connection } of all) connection?.close();
      await running;
    },
  };
}
