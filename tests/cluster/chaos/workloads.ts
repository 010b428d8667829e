import { pause, present, randomBelow, systemClock, systemRandom } from "../../../base/mod.ts";
import { connectPostgres, type WireConnection, WireError } from "../../kits/postgres/mod.ts";
import type { StandMachine } from "../../stand/machine.ts";
import type { Stand } from "../../stand/stand.ts";
import { STAND_PORTS } from "../../stand/system.ts";
import { type Chore, CHORE_TIMEOUT_MS, dailyChores, fillDatabase } from "./chores.ts";
import { findListAnomalies, type ListTransaction } from "./list_anomalies.ts";

const ACCOUNTS = 10;
const TIMEOUT_MS = 10_000;
const PAUSE_MS = 100;
/** Transactions share this many lists, and move on so that each stays short. */
const LISTS = { atOnce: 3, appendsEach: 40 };
/** A session ends after this many steps, so that all routers are used. */
const SESSION_STEPS = 50;
const TABLES = `create table accounts as select generate_series(0, ${ACCOUNTS - 1}) as id, 0 as balance;
  create table lists (key int primary key, items int[])`;

/** Clients whose work has invariants. */
export interface Workloads extends AsyncDisposable {
  /** What has been seen wrong so far. */
  readonly violations: readonly string[];
  /** Stops the clients, and checks their work on a healthy cluster. Returns how much there was. */
  finish(): Promise<string>;
}

interface Work {
  readonly stand: Stand;
  readonly signal: AbortSignal;
  readonly violations: string[];
  readonly transactions: ListTransaction[];
  /** The values that acknowledged compare-and-sets have written. */
  readonly counted: Set<number>;
  highest: number;
  lastId: number;
  totalsRead: number;
  chores: number;
}

function below(limit: number): number {
  return randomBelow(systemRandom(), limit);
}

function anyMachine({ dataMachines: machines }: Stand): StandMachine {
  return present(machines[below(machines.length)], "a machine");
}

function connect(stand: Stand, port = STAND_PORTS.readWrite): Promise<WireConnection> {
  return connectPostgres({ address: { host: anyMachine(stand).node.host, port } });
}

async function transfer(_work: Work, session: WireConnection): Promise<void> {
  const amount = below(100);
  await session.query(
    `update accounts set balance = balance - ${amount} where id = ${below(ACCOUNTS)};
    update accounts set balance = balance + ${amount} where id = ${below(ACCOUNTS)}`,
    TIMEOUT_MS,
  );
}

async function readTotal(work: Work, session: WireConnection): Promise<void> {
  const { rows } = await session.query("select count(*), sum(balance) from accounts", TIMEOUT_MS);
  work.totalsRead += 1;
  if (rows.join() !== `${ACCOUNTS},0`) {
    work.violations.push(`A reader saw accounts and total ${rows}`);
  }
}

async function append(work: Work, session: WireConnection): Promise<void> {
  const id = ++work.lastId;
  const key = (): number => Math.floor(id / LISTS.appendsEach) + below(LISTS.atOnce);
  const [readKey, writeKey] = [key(), key()];
  const { rows } = await session.query(
    `begin isolation level serializable; select unnest(items) from lists where key = ${readKey}`,
    TIMEOUT_MS,
  );
  // Lets transactions overlap.
  await pause(systemClock(), below(PAUSE_MS));
  let outcome: ListTransaction["outcome"] = "unknown";
  try {
    const { warnings } = await session.query(
      `insert into lists values (${writeKey}, '{${id}}') on conflict (key) do update set items = lists.items || ${id}; commit`,
      TIMEOUT_MS,
    );
    if (warnings.length === 0) outcome = "acknowledged";
  } catch (error) {
    if (!(error instanceof WireError && error.code === "40001")) throw error;
    outcome = "aborted";
    await session.query("rollback", TIMEOUT_MS);
  } finally {
    work.transactions.push({ id, readKey, read: rows.map(Number), writeKey, outcome });
  }
}

async function call(
  stand: Stand,
  method: string,
  path: string,
  body?: object,
): Promise<Record<string, unknown>> {
  const response = await anyMachine(stand).node.fetchApi(path, {
    method,
    body: body ? JSON.stringify(body) : null,
    headers: { "content-type": "application/json", "idempotency-key": crypto.randomUUID() },
    signal: AbortSignal.timeout(TIMEOUT_MS),
  });
  const answer = await response.json();
  if (!response.ok) throw new Error(answer.detail);
  return answer;
}

async function countUp(work: Work): Promise<void> {
  const { stand, highest, counted, violations } = work;
  const seen = Number((await call(stand, "GET", "/v1/kv/counter"))["value"]);
  if (!(seen >= highest)) {
    violations.push(`The counter was read as ${seen} after it had reached ${highest}`);
  }
  await call(stand, "PUT", "/v1/kv/counter", { value: String(seen + 1), if_value: String(seen) });
  if (counted.has(seen + 1)) {
    violations.push(`Two compare-and-sets from ${seen} succeeded`);
  }
  counted.add(seen + 1);
  work.highest = Math.max(work.highest, seen + 1);
}

function inSession(
  step: (work: Work, session: WireConnection) => Promise<void>,
  port?: number,
): (work: Work) => Promise<void> {
  return async (work) => {
    using session = await connect(work.stand, port);
    for (let steps = 0; steps < SESSION_STEPS && !work.signal.aborted; steps++) {
      await step(work, session);
      await pause(systemClock(), PAUSE_MS, work.signal);
    }
  };
}

async function runChore(work: Work, chore: Chore): Promise<void> {
  await pause(systemClock(), below(2 * chore.everyMs), work.signal);
  if (work.signal.aborted) return;
  using session = await connect(work.stand, chore.port);
  await session.query(chore.sql(below), CHORE_TIMEOUT_MS);
  if (chore.holdMs) {
    await pause(systemClock(), below(chore.holdMs), work.signal);
    await session.query("commit", CHORE_TIMEOUT_MS);
  }
  work.chores += 1;
}

async function check(work: Work): Promise<string[]> {
  using session = await connect(work.stand);
  await readTotal(work, session);
  await countUp(work);
  const lists = await session.query("select key, to_json(items) from lists");
  return [
    ...findListAnomalies(
      work.transactions,
      new Map(lists.rows.map(([key, items]) => [Number(key), JSON.parse(items ?? "")])),
    ),
    ...lists.rows.length > 0 && work.totalsRead > 1 && work.counted.size > 1 ? [] : ["A workload did no work"],
  ];
}

/** Creates the tables and starts the clients. */
export async function startWorkloads(stand: Stand, megabytes: number): Promise<Workloads> {
  using session = await connect(stand);
  await session.query(TABLES);
  await fillDatabase(session, megabytes);
  await call(stand, "PUT", "/v1/kv/counter", { value: "0" });
  const stopping = new AbortController();
  const work: Work = {
    stand,
    signal: stopping.signal,
    violations: [],
    transactions: [],
    counted: new Set(),
    highest: 0,
    lastId: 0,
    totalsRead: 0,
    chores: 0,
  };
  const clients = [
    inSession(transfer),
    inSession(readTotal, STAND_PORTS.readOnly),
    inSession(append),
    inSession(append),
    countUp,
    countUp,
    ...dailyChores(megabytes).map((chore) => (work: Work) => runChore(work, chore)),
  ];
  const running = Promise.all(clients.map(async (client) => {
    while (!work.signal.aborted) {
      // Faults cause errors. Only a wrong answer is a violation.
      await client(work).catch(() => {});
      await pause(systemClock(), below(4 * PAUSE_MS), work.signal);
    }
  }));
  const stop = async (): Promise<void> => {
    stopping.abort();
    await running;
  };
  return {
    violations: work.violations,
    [Symbol.asyncDispose]: stop,
    async finish(): Promise<string> {
      await stop();
      work.violations.push(...await stand.expect("the workloads can be checked", () => check(work)));
      return `${work.transactions.length} list transactions, ${work.totalsRead} totals read, ${work.counted.size} compare-and-sets, ${work.chores} reports, bursts and catalog rewrites`;
    },
  };
}
