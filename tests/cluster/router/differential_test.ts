// A differential fuzzer. A conversation sends the same random protocol messages to two sides: the subject, through a
// router during switchovers, and the reference, a PostgreSQL that never stops. Their responses must be equal.
// ROUNDS is the number of switchovers. SEED determines the messages, but not their timing relative to a switchover.
import { assert, assertEquals } from "@std/assert";
import { messageOf, present, type Random, randomBelow, seededRandom } from "../../../base/mod.ts";
import {
  bytesOfRawText,
  encodeRawMessage as message,
  encodeValues,
  rawInteger,
  type RawText,
} from "../../../pg/protocol/mod.ts";
import { print } from "../../kits/base/print.ts";
import { until } from "../../kits/nodes/mod.ts";
import { type PgCluster, requestCancel, type WireAddress } from "../../kits/postgres/mod.ts";
import { switchOverAndSettle, withSessionCluster } from "../../kits/postgres/session_kit.ts";
import { Conversation, isStale, SessionEnd, Side } from "./conversation.ts";

const SEED = Number(Deno.env.get("SEED") ?? 1);
const ROUNDS = Number(Deno.env.get("ROUNDS") ?? 8);
const CONVERSATIONS_AT_ONCE = 10;

const pick = <T>(random: Random, choices: readonly T[]): T =>
  present(choices[randomBelow(random, choices.length)], "a choice");
/** Returns between one and `most` generated values. */
const some = <T>(random: Random, most: number, make: () => T): T[] =>
  Array.from({ length: 1 + randomBelow(random, most) }, make);

/** This and the following functions encode frontend messages of PostgreSQL's protocol. */
const query = (sql: string): RawText => message("Q", `${sql}\0`);
const parse = (name: string, sql: string): RawText => message("P", `${name}\0${sql}\0\0\0`);
const bind = (name: string, values: string[], format = 0): RawText =>
  message("B", `\0${name}\0\0\0${encodeValues(values)}\0\x01${rawInteger(format, 2)}`);
const execute = (rows = 0): RawText => message("E", `\0${rawInteger(rows)}`);
const describe = (name: string): RawText => message("D", `S${name}\0`);
const close = (name: string): RawText => message("C", `S${name}\0`);
const unnamed = (sql: string): RawText => parse("", sql) + bind("", []) + DESCRIBE_PORTAL + execute();
const [SYNC, FLUSH, DESCRIBE_PORTAL] = [message("S"), message("H"), message("D", "P\0")];

/** Conversations write to `log`. Migrations change `shape`, and count themselves in `versions`. */
const TABLES = `create table log (id int primary key, note text); create table versions (n int primary key);
  create table shape (id int, a int, b int); insert into shape values (1, 10, 100), (2, 20, 200)`;
const MIGRATIONS = [
  "add if not exists c int default 7",
  "drop if exists c",
  "alter a type text",
  "alter a type int using a::int",
  "drop b, add b int default 5",
  "rename a to x; alter table shape rename b to a; alter table shape rename x to b",
];
const STATE = `concat_ws('|', current_setting('app.a', true), current_setting('app.b', true),
  current_setting('work_mem'), current_setting('TimeZone'))`;
const BLOCKING_SQL = "insert into log select 0 from pg_sleep(600)";
/** These statements never go stale. Like those that read `shape`, they have one parameter. */
const STABLE_NAMES = ["s0", "s1", "s2"];
const STABLE_SQL = [
  `insert into log values ($1, ${STATE}) returning *`,
  "delete from log where id = $1",
  "select * from log where id > $1 order by id limit 5",
  // It fails in Execute with any plan. A constant would fail in Bind, until the backend has chosen a generic plan.
  "select 60 / ($1::int % n) from generate_series(5, 6) as n",
];
const SHAPE_NAMES = ["", "w0", "w1"];
/** Statements that a migration of `shape` can make stale. */
const SHAPE_SQL = [
  "select * from shape where id <= $1 order by id",
  "select * from shape where id <> $1 order by id",
  "select id from shape where a <> $1 order by id",
];

function randomSql(random: Random): string {
  const n = randomBelow(random, 60);
  const [setting, name] = [pick(random, ["app.a", "app.b"]), pick(random, STABLE_NAMES)];
  const often = [
    `insert into log values (${n}, ${STATE})`,
    `update log set note = ${STATE} where id % 7 = ${n % 7}`,
    `delete from log where id % 9 = ${n % 9}`,
    `select ${STATE}, current_setting('${setting}', true) is null`,
    `set ${pick(random, ["", "local "])}${setting} = '${pick(random, ["", `v${n}`, "\xc3\xbc"])}'`,
    `select set_config('${setting}', 'c${n}', ${n % 2 === 0})`,
    `set work_mem = '${n + 1}MB'`,
    `execute ${name} (${n})`,
    pick(random, ["begin", "begin isolation level repeatable read"]),
    pick(random, ["commit", "commit", "rollback"]),
    pick(random, ["close all", "discard temp"]),
  ];
  const seldom = [
    `set timezone = '${pick(random, ["Asia/Tokyo", "UTC"])}'`,
    `reset ${pick(random, [setting, "all"])}`,
    `deallocate ${name}`,
    "select name from pg_prepared_statements order by 1",
    pick(random, ["savepoint p", "rollback to p"]),
    pick(random, ["select 1 / 0", "selec", ""]),
    "copy (select * from log order by id) to stdout",
    `select repeat('x', ${n * 500}) from generate_series(1, 4)`,
    pick(random, ["declare c cursor with hold for select generate_series(1, 9)", "fetch 2 from c"]),
    pick(random, [`create temp table scratch as select ${n}`, "table scratch", "table scratch"]),
  ];
  return pick(random, random.next() < 0.75 ? often : seldom);
}

function randomBindAndExecute(random: Random, name: string): RawText {
  const executes = some(random, 2, () => execute(randomBelow(random, 3)));
  return bind(name, [`${randomBelow(random, 60)}`], randomBelow(random, 2)) + pick(random, ["", DESCRIBE_PORTAL]) +
    executes.join("");
}

function randomExtendedMessages(random: Random): RawText {
  const name = pick(random, STABLE_NAMES);
  return pick(random, [
    unnamed(randomSql(random)),
    parse("", pick(random, STABLE_SQL)) + randomBindAndExecute(random, ""),
    close(name) + parse(name, pick(random, STABLE_SQL)),
    randomBindAndExecute(random, name),
    randomBindAndExecute(random, name),
    pick(random, [describe(name), describe(name), close(name), FLUSH]),
  ]);
}

function randomCopyData(random: Random): RawText {
  const rows = some(random, 3, () => message("d", `${randomBelow(random, 200)}\tcopied\n`));
  return rows.join("") + (random.next() < 0.8 ? message("c") : message("f", "given up\0"));
}

/** Each has one ReadyForQuery, and commits once at most. */
function randomRequest(random: Random): RawText {
  const kind = random.next();
  if (kind < 0.4) return query(randomSql(random));
  if (kind < 0.5) return unnamed(randomSql(random)) + SYNC;
  if (kind < 0.55) return query(`prepare ${pick(random, STABLE_NAMES)} (int) as ${pick(random, STABLE_SQL)}`);
  if (kind < 0.6) return query("copy log from stdin") + randomCopyData(random);
  if (kind < 0.65) return query(`set app.b = 'm'; ${randomSql(random)}`);
  return some(random, 3, () => randomExtendedMessages(random)).join("") + SYNC;
}

/** One random action of a client. */
type Step = (conversation: Conversation) => Promise<unknown>;

const send = (conversation: Conversation, ...requests: RawText[]): Promise<unknown> =>
  conversation.exchange({ requests });
const sendOne: Step = (conversation) => send(conversation, randomRequest(conversation.random));
const sendPipeline: Step = (conversation) =>
  send(conversation, ...some(conversation.random, 6, () => randomRequest(conversation.random)));

async function leaveTransaction(conversation: Conversation): Promise<void> {
  if (conversation.subject.status !== "I") await send(conversation, query("commit"));
}

async function flushThenRun(conversation: Conversation): Promise<void> {
  const requests = [parse("", pick(conversation.random, STABLE_SQL)) + describe("") + FLUSH];
  // The response ends with RowDescription, NoData or ErrorResponse.
  await conversation.exchange({ requests, lastTypes: "TnE" });
  await send(conversation, randomBindAndExecute(conversation.random, "") + SYNC);
}

async function copyIn(conversation: Conversation): Promise<void> {
  const [sql, sync] = ["copy log from stdin", pick(conversation.random, ["", SYNC])];
  // The response ends with CopyInResponse or ReadyForQuery.
  const answer = await conversation.exchange({ requests: [sync ? unnamed(sql) + sync : query(sql)], lastTypes: "GZ" });
  if (answer.at(-1)?.[0] === "G") await send(conversation, randomCopyData(conversation.random) + sync);
}

async function prepareShaped(conversation: Conversation, name = pick(conversation.random, SHAPE_NAMES)): Promise<void> {
  const sql = pick(conversation.random, SHAPE_SQL);
  const isSql = name !== "" && conversation.random.next() < 0.3;
  await send(
    conversation,
    close(name) + SYNC,
    isSql ? query(`prepare ${name} as ${sql}`) : parse(name, sql) + describe(name) + SYNC,
  );
}

/** After a stale statement's error it acts as a driver does. The failing query leaves both transactions alike. */
async function useShaped(conversation: Conversation, name = pick(conversation.random, SHAPE_NAMES)): Promise<void> {
  const run = randomBindAndExecute(conversation.random, name) + SYNC;
  const other = name === "" ? run : query(`execute ${name} ('2')`);
  const request = pick(conversation.random, [run, run, describe(name) + run, describe(name) + SYNC, other]);
  const mayBeStale = conversation.migrations > 0 || name === "" && conversation.hasFetched;

  if (!isStale(await conversation.exchange({ requests: [request], mayBeStale }))) return;
  await send(conversation, query("select 1 / 0"), query("rollback"));
  if (conversation.random.next() < 0.9) await prepareShaped(conversation, name);
}

/** The version makes it harmless to repeat a migration whose outcome is unknown. */
async function migrate(conversation: Conversation): Promise<void> {
  await leaveTransaction(conversation);
  const change = pick(conversation.random, MIGRATIONS);
  conversation.note(`migration: ${change}`);
  const sql = `set search_path = ${conversation.name}; do $$ begin
    insert into versions values (${++conversation.migrations}) on conflict do nothing;
    if found then alter table shape ${change}; end if; end $$; commit`;
  await Promise.all([conversation.subject.aside(sql), conversation.reference.aside(sql)]);
}

/** Asks the primary itself, because the router may hold all sessions. */
async function backendMatches({ name }: Conversation, { cluster }: Side, condition: string): Promise<boolean> {
  const { primary } = await cluster.untilWritable();
  const sql = `select from pg_stat_activity where application_name = '${name}' and ${condition}`;
  return (await primary.query(sql)).rows.length > 0;
}

/** Cancels a statement that would never finish, alone or in a transaction's pipeline. */
async function cancel(conversation: Conversation, isHeld = false): Promise<void> {
  const { random, subject } = conversation;
  if (subject.status === "E") return;
  const pipeline = [`begin; ${BLOCKING_SQL}`, "insert into log values (-1, 'after a cancel')"];
  const sendCancel = (side: Side): Promise<void> =>
    requestCancel(pick(random, side.places), bytesOfRawText(side.cancelKey));

  await conversation.exchange({
    requests: pick(random, [[BLOCKING_SQL], pipeline]).map(query),
    unblock: async (side, isOver) => {
      // The hold may be over already, in which case this request has no effect.
      if (isHeld && side === subject) await sendCancel(side);
      await until(async () => isOver() || await backendMatches(conversation, side, "wait_event = 'PgSleep'") || null, {
        what: "the statement blocks",
      });
      if (!isOver()) await sendCancel(side);
    },
  });
  await send(conversation, query("commit"));
}

/** Asks for more than the sockets hold, closes its sending side, and reads slowly. */
async function halfClose(conversation: Conversation): Promise<void> {
  const large = `select repeat('x', 50000) from generate_series(1, ${100 + randomBelow(conversation.random, 150)})`;
  conversation.subject.beforeRead = () => conversation.reference.aside("select");
  const requests = [query("commit"), randomRequest(conversation.random), query(large)];
  await conversation.exchange({ requests, afterSending: ({ conn }) => conn.closeWrite().catch(() => {}) });
  assertEquals([await conversation.subject.read(""), conversation.subject.ending], [null, "closed"]);
}

const COMMON_STEPS: readonly Step[] = [sendOne, sendOne, sendPipeline, sendPipeline, prepareShaped, useShaped];
const RARE_STEPS: readonly Step[] = [flushThenRun, flushThenRun, copyIn, copyIn, migrate, migrate, cancel];

async function runRandomSteps(conversation: Conversation, isOver: (steps: number) => boolean): Promise<void> {
  const { random } = conversation;
  for (let steps = 0; !isOver(steps); steps++) {
    await pick(random, random.next() < 0.88 ? COMMON_STEPS : RARE_STEPS)(conversation);
  }
}

interface Switchover {
  /** Resolves when the former primary ends its sessions. The routers then hold theirs. */
  readonly stopping: Promise<unknown>;
  isOver: boolean;
}

/** Gets a conversation ready for a switchover, and returns what it does during that. */
type Plan = (conversation: Conversation) => Promise<(switchover: Switchover) => Promise<unknown>>;

const keepSending: Plan = (conversation) =>
  Promise.resolve((switchover) => runRandomSteps(conversation, () => switchover.isOver));
const stayIdle: Plan = () => Promise.resolve(() => Promise.resolve());

/** Runs the step while the routers are holding their sessions. */
function whenHeld(step: Step): Plan {
  return async (conversation) => {
    await leaveTransaction(conversation);
    return ({ stopping }) => stopping.then(() => step(conversation));
  };
}

/** The switchover waits for the migration's transaction, which changes the table once the session is inspected. */
const migrateAfterInspection: Plan = async (conversation) => {
  await leaveTransaction(conversation);
  for (const name of SHAPE_NAMES.toReversed()) await prepareShaped(conversation, name);
  await conversation.subject.aside("begin");
  return async (switchover) => {
    const isInspected = (): Promise<boolean> =>
      backendMatches(conversation, conversation.subject, "state = 'idle' and query ~ 'pg_catalog'");
    await until(async () => switchover.isOver || await isInspected() || null, { what: "the session is inspected" });
    await migrate(conversation);
    await switchover.stopping;
    for (const name of SHAPE_NAMES) await useShaped(conversation, name);
  };
};

const PLANS: readonly Plan[] = [
  ...[keepSending, migrateAfterInspection, whenHeld((conversation) => cancel(conversation, true))].flatMap((
    plan,
  ) => [plan, plan]),
  keepSending,
  stayIdle,
  whenHeld(sendPipeline),
  whenHeld(halfClose),
];

async function openSide(name: string, cluster: PgCluster, places: WireAddress[], random: Random): Promise<Side> {
  const place = pick(random, places);
  assert("port" in place);
  const side = new Side(cluster, places, await Deno.connect({ hostname: place.host, port: place.port }));
  await side.aside(`create schema ${name}; set search_path = ${name}; ${TABLES}`);
  await side.logIn(name);
  return side;
}

/** Keeps several conversations open, takes them through one switchover per round, and collects the differences. */
class Fuzzer {
  readonly counts = {
    conversations: 0,
    requests: 0,
    migrations: 0,
    switchovers: 0,
    met: 0,
    moved: 0,
    ended: 0,
    stale: 0,
  };
  readonly endings: Record<string, number> = {};
  readonly differences: string[] = [];
  readonly #random = seededRandom(SEED);
  readonly #open = new Set<Conversation>();
  readonly #failed = new Set<Conversation>();

  constructor(readonly subject: PgCluster, readonly reference: PgCluster) {}

  async round(isLast: boolean): Promise<void> {
    while (this.#open.size < CONVERSATIONS_AT_ONCE) await this.#begin();
    const actions = new Map<Conversation, Awaited<ReturnType<Plan>>>();
    await this.#each(async (conversation) => {
      const length = randomBelow(conversation.random, 40);
      await runRandomSteps(conversation, (steps) => steps >= length);
      actions.set(conversation, await pick(conversation.random, PLANS)(conversation));
    });

    await this.#switchOver(actions);

    await this.#each(async (conversation) => {
      await runRandomSteps(conversation, (steps) => steps >= 20);
      if (await conversation.hasMoved()) this.counts.moved += 1;
      if (isLast || conversation.random.next() < 0.2) await halfClose(conversation);
    });
    for (const conversation of this.#open) if (!this.#isAlive(conversation)) await this.#finish(conversation);
  }

  async #begin(): Promise<void> {
    const { subject, reference } = this;
    const name = `talk${++this.counts.conversations}`;
    const random = seededRandom(randomBelow(this.#random, 2 ** 31));
    const routed = await openSide(name, subject, subject.routers(), random);
    this.#open.add(new Conversation(name, random, routed, await openSide(name, reference, reference.hosts(), random)));
  }

  async #switchOver(actions: ReadonlyMap<Conversation, Awaited<ReturnType<Plan>>>): Promise<void> {
    using direct = await (await this.subject.settled()).primary.connect();
    const switchover = { stopping: direct.query("select pg_sleep(600)", 600_000).catch(() => {}), isOver: false };
    for (const conversation of actions.keys()) conversation.hasMetSwitchover = true;
    await Promise.all([
      switchOverAndSettle(this.subject).finally(() => switchover.isOver = true),
      this.#each((conversation) => present(actions.get(conversation), "its plan")(switchover)),
    ]);
    this.counts.met += actions.size;
    this.counts.switchovers += 1;
  }

  #isAlive(conversation: Conversation): boolean {
    return conversation.subject.ending === null && !this.#failed.has(conversation);
  }

  async #each(step: Step): Promise<void> {
    const alive = [...this.#open].filter((conversation) => this.#isAlive(conversation));
    await Promise.all(
      alive.map((conversation) => step(conversation).catch((error) => this.#note(conversation, error))),
    );
  }

  #note(conversation: Conversation, error: unknown): void {
    if (error instanceof SessionEnd) {
      this.counts.ended += 1;
      this.endings[error.message] = (this.endings[error.message] ?? 0) + 1;
    } else {
      this.#failed.add(conversation);
      this.differences.push(
        `${conversation.name}: ${messageOf(error)}\nafter\n  ${conversation.recentRequests.join("\n  ")}`,
      );
    }
  }

  async #finish(conversation: Conversation): Promise<void> {
    using _subject = conversation.subject;
    using _reference = conversation.reference;
    this.#open.delete(conversation);
    if (!this.#failed.has(conversation)) {
      await conversation.compareTables().catch((error) => this.#note(conversation, error));
    }
    this.counts.requests += conversation.requests;
    this.counts.migrations += conversation.migrations;
    this.counts.stale += conversation.staleErrors;
  }
}

async function fuzz(subject: PgCluster, reference: PgCluster): Promise<Fuzzer> {
  for (const cluster of [subject, reference]) {
    await (await cluster.settled()).primary.query("grant create on database postgres to app");
  }
  const fuzzer = new Fuzzer(subject, reference);
  for (let round = 1; round <= ROUNDS; round++) await fuzzer.round(round === ROUNDS);
  return fuzzer;
}

Deno.test(`the router answers as PostgreSQL does, through ${ROUNDS} switchovers with seed ${SEED}`, async () => {
  await withSessionCluster(
    // The reference has PostgreSQL's default. With pgraft's, it would abort the statement of a half-closed client.
    { size: 1, parameters: { client_connection_check_interval: "0" } },
    (reference) =>
      withSessionCluster({ flags: { "router-quiet-timeout": "1s" } }, async (subject) => {
        const { counts, endings, differences } = await fuzz(subject, reference);

        print(`${Deno.inspect(counts)} ${Deno.inspect(endings)}`);
        assert(differences.length === 0, `${differences.length} conversations differ\n\n${differences.join("\n\n")}`);
        assert(counts.moved >= counts.met / 4, "too few sessions have survived a migration");
      }),
  );
});
