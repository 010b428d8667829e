import { messageOf, type Random, randomBelow } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { checkLedger, connectPostgres, type PgCluster, type PgNode, startLedger } from "../../kits/postgres/mod.ts";
import { createExpected, type ExpectedValues } from "./expected.ts";
import { OPERATOR_ACTIONS, type OperatorCall, pickOption } from "./operations.ts";

export interface PlayOptions {
  readonly cluster: PgCluster;
  readonly random: Random;
  /** Returns whether to start another operation. */
  readonly goesOn: (done: number) => boolean;
  readonly tell: (line: string) => void;
}

/** The API responds to a switchover or failover request only when the change has finished. */
const ANSWER_TIMEOUT_MS = 90_000;
/** How long the reported health may disagree with what clients observe. */
const TRUTH_TIMEOUT_MS = 30_000;
const CONNECT_TIMEOUT_MS = 1000;
const WRITE_TIMEOUT_MS = 1500;
/** One in this many operations is preceded by a node's failure or recovery. */
const OPERATIONS_A_FAULT = 6;

interface Game extends PlayOptions {
  readonly expected: ExpectedValues;
  /** The node that is dead or frozen. At most one at a time. */
  broken: { readonly node: PgNode; readonly mend: () => void } | null;
  done: number;
}

/**
 * Runs two concurrent operators while nodes fail and clients write. After each operation, the reported health must
 * match what a client observes. The final state must match the responses.
 *
 * @returns The number of operations.
 */
export async function play(options: PlayOptions): Promise<number> {
  const { cluster } = options;
  const game: Game = { ...options, expected: createExpected(), broken: null, done: 0 };
  await using ledger = startLedger({ hosts: cluster.hosts(), everyMs: 20 });
  await Promise.all([operate(game, "one"), operate(game, "two")]);
  await restore(game);
  await ledger.untilAcknowledged(20);
  await checkAnswers(game);
  const { lost, twice, strange, differing } = await checkLedger(cluster, ledger);
  const wrong = [...lost, ...twice, ...strange, ...differing];
  if (wrong.length > 0) throw new Error(`Rows: ${JSON.stringify(wrong)}`);
  return game.done;
}

async function operate(game: Game, who: string): Promise<void> {
  while (game.goesOn(game.done)) {
    game.done += 1;
    if (randomBelow(game.random, OPERATIONS_A_FAULT) === 0) breakOrMend(game);
    await ask(game, who, pickOption(game.random, OPERATOR_ACTIONS)(game.random));
    await findTruth(game);
  }
}

/** Kills or freezes a node, or recovers the failed node if there is one. */
function breakOrMend(game: Game): void {
  const { broken, cluster, random, tell } = game;
  if (broken !== null) {
    broken.mend();
    game.broken = null;
    tell(`node ${broken.node.id} comes back`);
    return;
  }
  const node = cluster.nodes[randomBelow(random, cluster.nodes.length)];
  if (node === undefined) return;
  if (randomBelow(random, 2) === 0) {
    tell(`node ${node.id} freezes`);
    node.freeze();
    game.broken = { node, mend: () => node.thaw() };
    return;
  }
  tell(`node ${node.id} dies`);
  const dead = node.kill();
  game.broken = { node, mend: () => void dead.then(() => node.restart()) };
}

/** Returns whether the request is known to be done. */
async function ask(game: Game, who: string, request: OperatorCall): Promise<boolean> {
  const { cluster, random, expected, broken, tell } = game;
  const up = cluster.nodes.filter((node) => node !== broken?.node);
  const node = up[randomBelow(random, up.length)] ?? up[0];
  if (node === undefined) return false;
  const { method, path, body, sets = {}, isWrong = false } = request;
  const setting = expected.begin(sets);
  const answer = await node.agent.client.request(method, path, body, { timeoutMs: ANSWER_TIMEOUT_MS });
  setting.end(answer.kind);
  const said = answer.kind === "ok" ? "" : ` ${answer.code}: ${answer.detail}`;
  const asked = `${method} ${path} ${JSON.stringify(body) ?? ""}`;
  tell(`${who} at node ${node.id}: ${asked} ${answer.kind}${said}`);
  if (isWrong && answer.kind === "ok") {
    throw new Error(`This was not refused: ${asked}`);
  }
  return answer.kind === "ok";
}

/** Tries every server and returns whether any accepts a write. */
async function canWrite({ cluster }: Game): Promise<boolean> {
  const tries = cluster.hosts().map(async (address) => {
    using client = await connectPostgres({ address, timeoutMs: CONNECT_TIMEOUT_MS });
    await client.query("insert into operated values (1)", WRITE_TIMEOUT_MS);
  });
  const outcomes = await Promise.allSettled(tries);
  return outcomes.some(({ status }) => status === "fulfilled");
}

async function findTruth(game: Game): Promise<void> {
  let seen = "";
  await until(async () => {
    const before = await canWrite(game);
    const { service } = await readHealth(game);
    const after = await canWrite(game);
    seen = `clients can${after ? "" : "not"} write, health says: ${service.text}`;
    return before === after && service.writable === after || null;
  }, { what: "health says what clients find", timeoutMs: TRUTH_TIMEOUT_MS }).catch((error) => {
    throw new Error(`${messageOf(error)}: ${seen}`, { cause: error });
  });
}

interface Health {
  readonly service: { readonly writable: boolean; readonly text: string };
  readonly paused: boolean;
  readonly sync: { readonly mode: string };
  readonly members: readonly {
    readonly id: number;
    readonly maintenance: boolean;
    readonly tags: Readonly<Record<string, unknown>>;
  }[];
}

async function read(game: Game, path: string): Promise<unknown> {
  const { cluster } = game;
  return await until(async () => {
    for (const node of cluster.nodes) {
      if (node === game.broken?.node) continue;
      const answer = await node.agent.client.request("GET", path);
      if (answer.kind === "ok") return answer.value;
      if (answer.status === 404) return {};
    }
    return null;
  }, { what: `a node answers GET ${path}` });
}

async function readHealth(game: Game): Promise<Health> {
  return await read(game, "/v1/cluster") as Health;
}

/** Recovers the failed node, and clears pause, maintenance and the tags that keep the cluster from settling. */
async function restore(game: Game): Promise<void> {
  const { cluster } = game;
  if (game.broken) breakOrMend(game);
  const all = cluster.nodes.flatMap(({ id }): OperatorCall[] => [
    {
      method: "PUT",
      path: `/v1/nodes/${id}/maintenance`,
      body: { maintenance: false },
      sets: { [`maintenance ${id}`]: "false" },
    },
    {
      method: "PUT",
      path: `/v1/nodes/${id}/tags`,
      body: { nofailover: false, nosync: false, allow_downtime: true },
      sets: { [`tag ${id} nofailover`]: "false", [`tag ${id} nosync`]: "false" },
    },
  ]);
  const resume: OperatorCall = { method: "POST", path: "/v1/resume", body: {}, sets: { paused: "false" } };
  await cluster.cluster.ready();
  for (const request of [resume, ...all]) {
    // The node that was down may not listen yet.
    await until(async () => await ask(game, "one", request) || null, { what: `${request.path} is done` });
  }
  await cluster.settled();
}

/** Reads a setting's current value from the API. */
async function valueOf(game: Game, name: string): Promise<string> {
  const [kind, one = "", two = ""] = name.split(" ");
  if (kind === "parameter") {
    const { parameters } = await read(game, "/v1/config") as { parameters: Record<string, string> };
    return parameters[one] ?? "";
  }
  if (kind === "hba") {
    const { hba } = await read(game, "/v1/config") as { hba: { name: string; rule: string }[] };
    return hba.find(({ name }) => name === one)?.rule ?? "";
  }
  if (kind === "key") {
    const found = await read(game, `/v1/kv/${one}`) as { value?: string };
    return found.value ?? "";
  }
  const health = await readHealth(game);
  if (kind === "mode") return health.sync.mode;
  if (kind === "paused") return String(health.paused);
  const member = health.members.find(({ id }) => id === Number(one));
  return String(kind === "maintenance" ? member?.maintenance : member?.tags[two]);
}

async function checkAnswers(game: Game): Promise<void> {
  for (const [name, values] of game.expected.possible()) {
    const value = await valueOf(game, name);
    if (values.has(value)) continue;
    throw new Error(
      `${name} is ${JSON.stringify(value)}, and was set to ${
        [...values].map((one) => JSON.stringify(one)).join(" or ")
      }`,
    );
  }
}
