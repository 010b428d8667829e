// Random conversations get the same answers through the router as from a PostgreSQL that never stops. ROUNDS is the
// number of switchovers. SEED chooses what is said, but not how far each conversation is when a switchover meets it.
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
const some = <T>(random: Random, most: number, make: () => T): T[] =>
  Array.from({ length: 1 + randomBelow(random, most) }, make);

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
const BLOCKED = "insert into log select 0 from pg_sleep(600)";
/** These statements never go stale. Like those that read `shape`, they have one parameter. */
const STEADY_NAMES = ["s0", "s1", "s2"];
const STEADY = [
  `insert into log values ($1, ${STATE}) returning *`,
  "delete from log where id = $1",
  "select * from log where id > $1 order by id limit 5",
  // It fails in Execute with any plan. A constant would fail in Bind, until the backend has chosen a generic plan.
  "select 60 / ($1::int % n) from generate_series(5, 6) as n",
];
const SHAPED_NAMES = ["", "w0", "w1"];
const SHAPED = [
  "select * from shape where id <= $1 order by id",
  "select * from shape where id <> $1 order by id",
  "select id from shape where a <> $1 order by id",
];

function anySql(random: Random): string {
  const n = randomBelow(random, 60);
  const [setting, name] = [pick(random, ["app.a", "app.b"]), pick(random, STEADY_NAMES)];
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

function anyRun(random: Random, name: string): RawText {
  const executes = some(random, 2, () => execute(randomBelow(random, 3)));
  return bind(name, [`${randomBelow(random, 60)}`], randomBelow(random, 2)) + pick(random, ["", DESCRIBE_PORTAL]) +
    executes.join("");
}

function anyExtended(random: Random): RawText {
  const name = pick(random, STEADY_NAMES);
  return pick(random, [
    unnamed(anySql(random)),
    parse("", pick(random, STEADY)) + anyRun(random, ""),
    close(name) + parse(name, pick(random, STEADY)),
    anyRun(random, name),
    anyRun(random, name),
    pick(random, [describe(name), describe(name), close(name), FLUSH]),
  ]);
}

function anyCopyData(random: Random): RawText {
  const rows = some(random, 3, () => message("d", `${randomBelow(random, 200)}\tcopied\n`));
  return rows.join("") + (random.next() < 0.8 ? message("c") : message("f", "given up\0"));
}

/** Each has one ReadyForQuery, and commits once at most. */
function anyRequest(random: Random): RawText {
  const kind = random.next();
  if (kind < 0.4) return query(anySql(random));
  if (kind < 0.5) return unnamed(anySql(random)) + SYNC;
  if (kind < 0.55) return query(`prepare ${pick(random, STEADY_NAMES)} (int) as ${pick(random, STEADY)}`);
  if (kind < 0.6) return query("copy log from stdin") + anyCopyData(random);
  if (kind < 0.65) return query(`set app.b = 'm'; ${anySql(random)}`);
  return some(random, 3, () => anyExtended(random)).join("") + SYNC;
}

type Step = (talk: Conversation) => Promise<unknown>;

const say = (talk: Conversation, ...requests: RawText[]): Promise<unknown> => talk.exchange({ requests });
const sendOne: Step = (talk) => say(talk, anyRequest(talk.random));
const sendPipeline: Step = (talk) => say(talk, ...some(talk.random, 6, () => anyRequest(talk.random)));

async function leaveTransaction(talk: Conversation): Promise<void> {
  if (talk.subject.status !== "I") await say(talk, query("commit"));
}

async function flushThenRun(talk: Conversation): Promise<void> {
  const requests = [parse("", pick(talk.random, STEADY)) + describe("") + FLUSH];
  await talk.exchange({ requests, lastTypes: "TnE" });
  await say(talk, anyRun(talk.random, "") + SYNC);
}

async function copyIn(talk: Conversation): Promise<void> {
  const [sql, sync] = ["copy log from stdin", pick(talk.random, ["", SYNC])];
  const answer = await talk.exchange({ requests: [sync ? unnamed(sql) + sync : query(sql)], lastTypes: "GZ" });
  if (answer.at(-1)?.[0] === "G") await say(talk, anyCopyData(talk.random) + sync);
}

async function prepareShaped(talk: Conversation, name = pick(talk.random, SHAPED_NAMES)): Promise<void> {
  const sql = pick(talk.random, SHAPED);
  const isSql = name !== "" && talk.random.next() < 0.3;
  await say(
    talk,
    close(name) + SYNC,
    isSql ? query(`prepare ${name} as ${sql}`) : parse(name, sql) + describe(name) + SYNC,
  );
}

/** After a stale statement's error it acts as a driver does. The failing query leaves both transactions alike. */
async function useShaped(talk: Conversation, name = pick(talk.random, SHAPED_NAMES)): Promise<void> {
  const run = anyRun(talk.random, name) + SYNC;
  const other = name === "" ? run : query(`execute ${name} ('2')`);
  const request = pick(talk.random, [run, run, describe(name) + run, describe(name) + SYNC, other]);
  const mayBeStale = talk.migrations > 0 || name === "" && talk.hasFetched;
  if (!isStale(await talk.exchange({ requests: [request], mayBeStale }))) return;
  await say(talk, query("select 1 / 0"), query("rollback"));
  if (talk.random.next() < 0.9) await prepareShaped(talk, name);
}

/** The version makes it harmless to repeat a migration whose outcome is unknown. */
async function migrate(talk: Conversation): Promise<void> {
  await leaveTransaction(talk);
  const change = pick(talk.random, MIGRATIONS);
  talk.note(`migration: ${change}`);
  const sql = `set search_path = ${talk.name}; do $$ begin
    insert into versions values (${++talk.migrations}) on conflict do nothing;
    if found then alter table shape ${change}; end if; end $$; commit`;
  await Promise.all([talk.subject.aside(sql), talk.reference.aside(sql)]);
}

/** Asks the primary itself, because the router may hold all sessions. */
async function isBackend({ name }: Conversation, { cluster }: Side, condition: string): Promise<boolean> {
  const { primary } = await cluster.opened();
  const sql = `select from pg_stat_activity where application_name = '${name}' and ${condition}`;
  return (await primary.query(sql)).rows.length > 0;
}

/** Cancels a statement that never ends by itself, alone or in a transaction's pipeline. */
async function cancel(talk: Conversation, isHeld = false): Promise<void> {
  const { random, subject } = talk;
  if (subject.status === "E") return;
  const pipeline = [`begin; ${BLOCKED}`, "insert into log values (-1, 'after a cancel')"];
  const send = (side: Side): Promise<void> => requestCancel(pick(random, side.places), bytesOfRawText(side.cancelKey));
  await talk.exchange({
    requests: pick(random, [[BLOCKED], pipeline]).map(query),
    unblock: async (side, isOver) => {
      // The hold may be over already, and this request come to nothing.
      if (isHeld && side === subject) await send(side);
      await until(async () => isOver() || await isBackend(talk, side, "wait_event = 'PgSleep'") || null, {
        what: "the statement blocks",
      });
      if (!isOver()) await send(side);
    },
  });
  await say(talk, query("commit"));
}

/** Asks for more than the sockets hold, closes its sending side, and reads slowly. */
async function halfClose(talk: Conversation): Promise<void> {
  const large = `select repeat('x', 50000) from generate_series(1, ${100 + randomBelow(talk.random, 150)})`;
  talk.subject.beforeRead = () => talk.reference.aside("select");
  const requests = [query("commit"), anyRequest(talk.random), query(large)];
  await talk.exchange({ requests, afterSending: ({ conn }) => conn.closeWrite().catch(() => {}) });
  assertEquals([await talk.subject.read(""), talk.subject.ending], [null, "closed"]);
}

const COMMON_STEPS: readonly Step[] = [sendOne, sendOne, sendPipeline, sendPipeline, prepareShaped, useShaped];
const RARE_STEPS: readonly Step[] = [flushThenRun, flushThenRun, copyIn, copyIn, migrate, migrate, cancel];

async function chat(talk: Conversation, isOver: (steps: number) => boolean): Promise<void> {
  const { random } = talk;
  for (let steps = 0; !isOver(steps); steps++) {
    await pick(random, random.next() < 0.88 ? COMMON_STEPS : RARE_STEPS)(talk);
  }
}

interface Switchover {
  /** Resolves when the former primary ends its sessions. The routers then hold theirs. */
  readonly stopping: Promise<unknown>;
  isOver: boolean;
}

/** Gets a conversation ready for a switchover, and returns what it does during that. */
type Plan = (talk: Conversation) => Promise<(switchover: Switchover) => Promise<unknown>>;

const keepTalking: Plan = (talk) => Promise.resolve((switchover) => chat(talk, () => switchover.isOver));
const keepSilent: Plan = () => Promise.resolve(() => Promise.resolve());

function whenHeld(step: Step): Plan {
  return async (talk) => {
    await leaveTransaction(talk);
    return ({ stopping }) => stopping.then(() => step(talk));
  };
}

/** The switchover waits for the migration's transaction, which changes the table once the session is inspected. */
const migrateAfterInspection: Plan = async (talk) => {
  await leaveTransaction(talk);
  for (const name of SHAPED_NAMES.toReversed()) await prepareShaped(talk, name);
  await talk.subject.aside("begin");
  return async (switchover) => {
    const isInspected = (): Promise<boolean> =>
      isBackend(talk, talk.subject, "state = 'idle' and query ~ 'pg_catalog'");
    await until(async () => switchover.isOver || await isInspected() || null, { what: "the session is inspected" });
    await migrate(talk);
    await switchover.stopping;
    for (const name of SHAPED_NAMES) await useShaped(talk, name);
  };
};

const PLANS: readonly Plan[] = [
  ...[keepTalking, migrateAfterInspection, whenHeld((talk) => cancel(talk, true))].flatMap((plan) => [plan, plan]),
  keepTalking,
  keepSilent,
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
    await this.#each(async (talk) => {
      const length = randomBelow(talk.random, 40);
      await chat(talk, (steps) => steps >= length);
      actions.set(talk, await pick(talk.random, PLANS)(talk));
    });
    await this.#switchOver(actions);
    await this.#each(async (talk) => {
      await chat(talk, (steps) => steps >= 20);
      if (await talk.hasMoved()) this.counts.moved += 1;
      if (isLast || talk.random.next() < 0.2) await halfClose(talk);
    });
    for (const talk of this.#open) if (!this.#isAlive(talk)) await this.#finish(talk);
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
    for (const talk of actions.keys()) talk.hasMetSwitchover = true;
    await Promise.all([
      switchOverAndSettle(this.subject).finally(() => switchover.isOver = true),
      this.#each((talk) => present(actions.get(talk), "its plan")(switchover)),
    ]);
    this.counts.met += actions.size;
    this.counts.switchovers += 1;
  }

  #isAlive(talk: Conversation): boolean {
    return talk.subject.ending === null && !this.#failed.has(talk);
  }

  async #each(step: Step): Promise<void> {
    const alive = [...this.#open].filter((talk) => this.#isAlive(talk));
    await Promise.all(alive.map((talk) => step(talk).catch((error) => this.#note(talk, error))));
  }

  #note(talk: Conversation, error: unknown): void {
    if (error instanceof SessionEnd) {
      this.counts.ended += 1;
      this.endings[error.message] = (this.endings[error.message] ?? 0) + 1;
    } else {
      this.#failed.add(talk);
      this.differences.push(`${talk.name}: ${messageOf(error)}\nafter\n  ${talk.said.join("\n  ")}`);
    }
  }

  async #finish(talk: Conversation): Promise<void> {
    using _subject = talk.subject;
    using _reference = talk.reference;
    this.#open.delete(talk);
    if (!this.#failed.has(talk)) await talk.compareTables().catch((error) => this.#note(talk, error));
    this.counts.requests += talk.requests;
    this.counts.migrations += talk.migrations;
    this.counts.stale += talk.staleErrors;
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
        assert(counts.moved >= counts.met / 4, "too few sessions have moved and lived");
      }),
  );
});
