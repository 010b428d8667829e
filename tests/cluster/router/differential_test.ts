// A differential fuzzer for the router, pgraft's proxy. In a switchover the router inspects each session by querying
// its state, pauses it, and then moves it to the new primary or ends it. Its clients must otherwise see plain
// PostgreSQL.
//
// A conversation sends the same random requests to two sessions, its sides: the subject, through a router during
// switchovers, and the reference, on a PostgreSQL that never stops. `exchange()` throws if their answers differ. One
// allowed difference is a stale statement: a prepared statement that fails after a move because its table has changed.
//
// ROUNDS is the number of switchovers. SEED determines the requests, but not their timing relative to a switchover.

import { assert, assertEquals, assertGreaterOrEqual } from "@std/assert";
import { messageOf, present, type Random, randomBelow, seededRandom } from "../../../base/mod.ts";
import { bytesOfRawText, type RawText } from "../../../pg/protocol/mod.ts";
import { print } from "../../kits/base/print.ts";
import { type PgCluster, requestCancel, type WireAddress } from "../../kits/postgres/mod.ts";
import { untilTrue } from "../../kits/postgres/router_step_kit.ts";
import { switchOverAndSettle, withSessionCluster } from "../../kits/postgres/session_kit.ts";
import { BACKEND, Conversation, isStale, SessionEnd, Side, STATUS } from "./conversation.ts";
import {
  chance,
  close,
  describe,
  FLUSH,
  generateUpTo,
  parse,
  pick,
  query,
  randomBindAndExecute,
  randomCopyData,
  randomRequest,
  runUnnamed,
  STABLE_SQL,
  SYNC,
  UNNAMED,
} from "./random_requests.ts";

const SEED = Number(Deno.env.get("SEED") ?? 1);
const ROUNDS = Number(Deno.env.get("ROUNDS") ?? 8);
const CONVERSATIONS_AT_ONCE = 10;
const MAX_ACTIONS_BEFORE_SWITCHOVER = 40;
const ACTIONS_AFTER_SWITCHOVER = 20;
const MAX_PIPELINE_LENGTH = 6;
/** The probabilities of the fuzzer's choices. They only set the mix of requests; no expectation depends on them. */
const CHANCE = { commonAction: 0.88, prepareBySql: 0.3, prepareStaleAgain: 0.9, endConversation: 0.2 };

/** Each conversation's own tables. Requests write to `log`. Schema changes alter `shape`, and count in `versions`. */
const TABLES = `create table log (id int primary key, note text); create table versions (n int primary key);
  create table shape (id int, a int, b int); insert into shape values (1, 10, 100), (2, 20, 200)`;
/** Each completes `ALTER TABLE shape`. */
const SHAPE_CHANGES = [
  "add if not exists c int default 7",
  "drop if exists c",
  "alter a type text",
  "alter a type int using a::int",
  "drop b, add b int default 5",
  "rename a to x; alter table shape rename b to a; alter table shape rename x to b",
];
/** The names and texts of the statements that read `shape`, and so can become stale. */
const SHAPE_NAMES = [UNNAMED, "w0", "w1"];
const SHAPE_SQL = [
  "select * from shape where id <= $1 order by id",
  "select * from shape where id <> $1 order by id",
  "select id from shape where a <> $1 order by id",
];
/** It sleeps for ten minutes, so it ends only by a cancel. */
const BLOCKING_SQL = "insert into log select 0 from pg_sleep(600)";

/** Something that a client does. */
type Action = (conversation: Conversation) => Promise<unknown>;

function send(conversation: Conversation, ...requests: RawText[]): Promise<unknown> {
  return conversation.exchange({ requests });
}

function sendOne(conversation: Conversation): Promise<unknown> {
  return send(conversation, randomRequest(conversation.random));
}

function sendPipeline(conversation: Conversation): Promise<unknown> {
  const { random } = conversation;
  return send(conversation, ...generateUpTo(random, MAX_PIPELINE_LENGTH, () => randomRequest(random)));
}

async function leaveTransaction(conversation: Conversation): Promise<void> {
  if (conversation.subject.status !== STATUS.idle) await send(conversation, query("commit"));
}

/** Waits for a statement's description without a Sync, and only then runs it. */
async function flushThenRun(conversation: Conversation): Promise<void> {
  const { random } = conversation;
  await conversation.exchange({
    requests: [parse(UNNAMED, pick(random, STABLE_SQL)) + describe(UNNAMED) + FLUSH],
    lastTypes: [BACKEND.rowDescription, BACKEND.noData, BACKEND.errorResponse],
  });
  await send(conversation, randomBindAndExecute(random, UNNAMED) + SYNC);
}

/** Starts a COPY in either protocol, and sends the data only once the server asks for it. */
async function copyIn(conversation: Conversation): Promise<void> {
  const { random } = conversation;
  const sql = "copy log from stdin";
  const isExtended = pick(random, [false, true]);
  const answer = await conversation.exchange({
    requests: [isExtended ? runUnnamed(sql) + SYNC : query(sql)],
    lastTypes: [BACKEND.copyInResponse, BACKEND.readyForQuery],
  });
  if (!answer.at(-1)?.startsWith(BACKEND.copyInResponse)) return;
  await send(conversation, randomCopyData(random) + (isExtended ? SYNC : ""));
}

/** Replaces a statement that reads `shape`, by a Parse message or by PREPARE. */
async function prepareRead(conversation: Conversation, name = pick(conversation.random, SHAPE_NAMES)): Promise<void> {
  const sql = pick(conversation.random, SHAPE_SQL);
  const isBySql = name !== UNNAMED && chance(conversation.random, CHANCE.prepareBySql);
  const prepare = isBySql ? query(`prepare ${name} as ${sql}`) : parse(name, sql) + describe(name) + SYNC;
  await send(conversation, close(name) + SYNC, prepare);
}

/** Uses a statement that reads `shape`. If it is stale, this usually prepares it again, as a driver would. */
async function useRead(conversation: Conversation, name = pick(conversation.random, SHAPE_NAMES)): Promise<void> {
  const { random } = conversation;
  const run = randomBindAndExecute(random, name) + SYNC;
  const runBySql = name === UNNAMED ? run : query(`execute ${name} ('2')`);
  const request = pick(random, [run, run, describe(name) + run, describe(name) + SYNC, runBySql]);
  // An unnamed statement that has ever been a FETCH is stale after every move.
  const mayBeStale = conversation.schemaChanges > 0 || (name === UNNAMED && conversation.hasFetched);

  const answer = await conversation.exchange({ requests: [request], mayBeStale });
  if (!isStale(answer)) return;

  // Only the subject's transaction may have failed. This makes both fail, so that they are alike again.
  await send(conversation, query("select 1 / 0"), query("rollback"));
  if (chance(random, CHANCE.prepareStaleAgain)) await prepareRead(conversation, name);
}

/** Alters `shape` on both sides. The version makes it harmless to repeat a change whose outcome is unknown. */
async function changeSchema(conversation: Conversation): Promise<void> {
  await leaveTransaction(conversation);
  const change = pick(conversation.random, SHAPE_CHANGES);
  conversation.recordEvent(`schema change: ${change}`);
  conversation.schemaChanges += 1;
  const sql = `set search_path = ${conversation.name}; do $$ begin
    insert into versions values (${conversation.schemaChanges}) on conflict do nothing;
    if found then alter table shape ${change}; end if; end $$; commit`;
  await Promise.all([conversation.subject.queryInOtherSession(sql), conversation.reference.queryInOtherSession(sql)]);
}

/** Whether a side's backend meets a condition. It asks the primary directly, as the router may pause all sessions. */
async function backendMatches({ name }: Conversation, { cluster }: Side, condition: string): Promise<boolean> {
  const { primary } = await cluster.untilWritable();
  const sql = `select from pg_stat_activity where application_name = '${name}' and ${condition}`;
  return (await primary.query(sql)).rows.length > 0;
}

/** Cancels a statement that would never finish, alone or in a transaction's pipeline. */
async function cancel(conversation: Conversation, { isPaused } = { isPaused: false }): Promise<void> {
  const { random, subject } = conversation;
  if (subject.status === STATUS.failedTransaction) return;
  const pipeline = [`begin; ${BLOCKING_SQL}`, "insert into log values (-1, 'after a cancel')"];
  const sendCancel = (side: Side): Promise<void> =>
    requestCancel(pick(random, side.addresses), bytesOfRawText(side.cancelKey));

  await conversation.exchange({
    requests: pick(random, [[BLOCKING_SQL], pipeline]).map(query),
    unblock: async (side, isOver) => {
      // The router answers this one itself. If the pause is already over, it may have no effect.
      if (isPaused && side === subject) await sendCancel(side);
      const isSleeping = (): Promise<boolean> => backendMatches(conversation, side, "wait_event = 'PgSleep'");
      await untilTrue("the statement blocks", async () => isOver() || await isSleeping());
      if (!isOver()) await sendCancel(side);
    },
  });
  await send(conversation, query("commit"));
}

/** Ends a conversation: it asks for more than the sockets hold, closes its sending side, and reads slowly. */
async function halfClose(conversation: Conversation): Promise<void> {
  const { random, subject, reference } = conversation;
  // The result has 5 to 12.5 MB.
  const largeQuery = `select repeat('x', 50000) from generate_series(1, ${100 + randomBelow(random, 150)})`;
  // A round trip before each read serves as a short pause.
  subject.beforeRead = () => reference.queryInOtherSession("select");

  await conversation.exchange({
    requests: [query("commit"), randomRequest(random), query(largeQuery)],
    afterSending: ({ conn }) => conn.closeWrite().catch(() => {}),
  });

  // With no type to stop at, this reads until the session ends.
  assertEquals(await subject.read([]), null);
  assertEquals(subject.ending, "closed");
}

/** In these lists, an entry that appears twice is twice as likely. */
const COMMON_ACTIONS: readonly Action[] = [sendOne, sendOne, sendPipeline, sendPipeline, prepareRead, useRead];
const RARE_ACTIONS: readonly Action[] = [
  flushThenRun,
  flushThenRun,
  copyIn,
  copyIn,
  changeSchema,
  changeSchema,
  cancel,
];

function runRandomAction(conversation: Conversation): Promise<unknown> {
  const { random } = conversation;
  const action = pick(random, chance(random, CHANCE.commonAction) ? COMMON_ACTIONS : RARE_ACTIONS);
  return action(conversation);
}

async function runRandomActions(conversation: Conversation, count: number): Promise<void> {
  for (let done = 0; done < count; done++) await runRandomAction(conversation);
}

interface Switchover {
  /** Resolves when the former primary stops. The routers have then paused their sessions. */
  readonly paused: Promise<unknown>;
  isOver: boolean;
}

/** How a conversation spends a switchover. */
interface Plan {
  readonly before?: Action;
  readonly during?: (conversation: Conversation, switchover: Switchover) => Promise<unknown>;
}

const STAY_IDLE: Plan = {};

const KEEP_SENDING: Plan = {
  async during(conversation, switchover): Promise<void> {
    while (!switchover.isOver) await runRandomAction(conversation);
  },
};

/** Runs the action while the router has paused the session. */
function whilePaused(action: Action): Plan {
  return {
    before: leaveTransaction,
    during: (conversation, { paused }) => paused.then(() => action(conversation)),
  };
}

const CANCEL_WHILE_PAUSED = whilePaused((conversation) => cancel(conversation, { isPaused: true }));

/** Alters `shape` after the router has inspected the session's statements, and uses them after the move. */
const CHANGE_SCHEMA_AFTER_INSPECTION: Plan = {
  async before(conversation): Promise<void> {
    await leaveTransaction(conversation);
    // The unnamed statement comes last, because a PREPARE would discard it.
    for (const name of SHAPE_NAMES.toReversed()) await prepareRead(conversation, name);
    // The switchover waits for this transaction, which the schema change commits.
    await conversation.subject.queryInOtherSession("begin");
  },
  async during(conversation, switchover): Promise<void> {
    // The router's own queries name pg_catalog.
    const isInspected = (): Promise<boolean> =>
      backendMatches(conversation, conversation.subject, "state = 'idle' and query ~ 'pg_catalog'");
    await untilTrue("the session is inspected", async () => switchover.isOver || await isInspected());
    await changeSchema(conversation);
    await switchover.paused;
    for (const name of SHAPE_NAMES) await useRead(conversation, name);
  },
};

const PLANS: readonly Plan[] = [
  KEEP_SENDING,
  KEEP_SENDING,
  CHANGE_SCHEMA_AFTER_INSPECTION,
  CHANGE_SCHEMA_AFTER_INSPECTION,
  CANCEL_WHILE_PAUSED,
  CANCEL_WHILE_PAUSED,
  KEEP_SENDING,
  STAY_IDLE,
  whilePaused(sendPipeline),
  whilePaused(halfClose),
];

/** Creates a conversation's schema in a cluster, and logs in at one of the addresses. */
async function openSide(name: string, cluster: PgCluster, addresses: WireAddress[], random: Random): Promise<Side> {
  const address = pick(random, addresses);
  assert("port" in address);
  const side = new Side(cluster, addresses, await Deno.connect({ hostname: address.host, port: address.port }));
  await side.queryInOtherSession(`create schema ${name}; set search_path = ${name}; ${TABLES}`);
  await side.logIn(name);
  return side;
}

/** Keeps several conversations open, takes them through one switchover per round, and collects the differences. */
class Fuzzer {
  readonly counts = {
    conversations: 0,
    requests: 0,
    schemaChanges: 0,
    staleErrors: 0,
    switchovers: 0,
    /** These count a session once for each switchover that it meets. */
    sessionsInSwitchovers: 0,
    sessionsMoved: 0,
    sessionsEnded: 0,
  };
  /** How many sessions have ended for each allowed reason. */
  readonly endings: Record<string, number> = {};
  readonly differences: string[] = [];
  readonly #random = seededRandom(SEED);
  readonly #open = new Set<Conversation>();
  readonly #failed = new Set<Conversation>();

  constructor(readonly subject: PgCluster, readonly reference: PgCluster) {}

  async runRound({ isLast }: { isLast: boolean }): Promise<void> {
    while (this.#open.size < CONVERSATIONS_AT_ONCE) await this.#openConversation();

    const plans = new Map<Conversation, Plan>();
    await this.#forEachAlive(async (conversation) => {
      await runRandomActions(conversation, randomBelow(conversation.random, MAX_ACTIONS_BEFORE_SWITCHOVER));
      const plan = pick(conversation.random, PLANS);
      await plan.before?.(conversation);
      plans.set(conversation, plan);
    });

    await this.#switchOver(plans);

    await this.#forEachAlive(async (conversation) => {
      await runRandomActions(conversation, ACTIONS_AFTER_SWITCHOVER);
      if (await conversation.hasMoved()) this.counts.sessionsMoved += 1;
      // Some conversations end, which makes room for new ones.
      if (isLast || chance(conversation.random, CHANCE.endConversation)) await halfClose(conversation);
    });
    for (const conversation of this.#open) if (!this.#isAlive(conversation)) await this.#finish(conversation);
  }

  async #openConversation(): Promise<void> {
    this.counts.conversations += 1;
    const name = `talk${this.counts.conversations}`;
    const random = seededRandom(randomBelow(this.#random, 2 ** 31));
    const subject = await openSide(name, this.subject, this.subject.routers(), random);
    const reference = await openSide(name, this.reference, this.reference.hosts(), random);
    this.#open.add(new Conversation(name, random, subject, reference));
  }

  async #switchOver(plans: ReadonlyMap<Conversation, Plan>): Promise<void> {
    const { primary } = await this.subject.settled();
    // This query bypasses the routers, so it fails when the primary stops.
    using direct = await primary.connect();
    const timeoutMs = 600_000;
    const switchover = { paused: direct.query("select pg_sleep(600)", timeoutMs).catch(() => {}), isOver: false };
    for (const conversation of plans.keys()) conversation.hasMetSwitchover = true;

    await Promise.all([
      switchOverAndSettle(this.subject).finally(() => switchover.isOver = true),
      this.#forEachAlive(async (conversation) => {
        await present(plans.get(conversation), "its plan").during?.(conversation, switchover);
      }),
    ]);

    this.counts.sessionsInSwitchovers += plans.size;
    this.counts.switchovers += 1;
  }

  #isAlive(conversation: Conversation): boolean {
    return conversation.subject.ending === null && !this.#failed.has(conversation);
  }

  /** Runs an action in all live conversations at once, and records their errors. */
  async #forEachAlive(action: Action): Promise<void> {
    const alive = [...this.#open].filter((conversation) => this.#isAlive(conversation));
    await Promise.all(
      alive.map((conversation) => action(conversation).catch((error) => this.#recordError(conversation, error))),
    );
  }

  #recordError(conversation: Conversation, error: unknown): void {
    if (error instanceof SessionEnd) {
      this.counts.sessionsEnded += 1;
      this.endings[error.message] = (this.endings[error.message] ?? 0) + 1;
      return;
    }
    this.#failed.add(conversation);
    const events = conversation.recentEvents.join("\n  ");
    this.differences.push(`${conversation.name}: ${messageOf(error)}\nafter\n  ${events}`);
  }

  /** Compares the tables of a conversation that is over, and closes it. */
  async #finish(conversation: Conversation): Promise<void> {
    using _subject = conversation.subject;
    using _reference = conversation.reference;
    this.#open.delete(conversation);
    if (!this.#failed.has(conversation)) {
      await conversation.assertTablesAlike().catch((error) => this.#recordError(conversation, error));
    }
    this.counts.requests += conversation.requests;
    this.counts.schemaChanges += conversation.schemaChanges;
    this.counts.staleErrors += conversation.staleErrors;
  }
}

async function fuzz(subject: PgCluster, reference: PgCluster): Promise<Fuzzer> {
  for (const cluster of [subject, reference]) {
    const { primary } = await cluster.settled();
    await primary.query("grant create on database postgres to app");
  }
  const fuzzer = new Fuzzer(subject, reference);
  for (let round = 1; round <= ROUNDS; round++) await fuzzer.runRound({ isLast: round === ROUNDS });
  return fuzzer;
}

/** The parameter has PostgreSQL's default. With pgraft's, the server would abort a half-closed client's statement. */
const REFERENCE_OPTIONS = { size: 1, parameters: { client_connection_check_interval: "0" } };
/** Limits how long a switchover waits for the transactions that conversations leave open. */
const SUBJECT_OPTIONS = { flags: { "router-quiet-timeout": "1s" } };

Deno.test(`through ${ROUNDS} switchovers with seed ${SEED},`, (t) =>
  withSessionCluster(REFERENCE_OPTIONS, (reference) =>
    withSessionCluster(SUBJECT_OPTIONS, async (subject) => {
      const { counts, endings, differences } = await fuzz(subject, reference);
      print(`${Deno.inspect(counts)} ${Deno.inspect(endings)}`);

      await t.step("the router answers as PostgreSQL does", () => {
        assert(differences.length === 0, `${differences.length} conversations differ\n\n${differences.join("\n\n")}`);
      });

      // A router that ended every session would pass the first step.
      await t.step("at least a quarter of the sessions move", () => {
        assertGreaterOrEqual(counts.sessionsMoved, counts.sessionsInSwitchovers / 4);
      });
    })));
