import { chance, pickRandom, randomBetween, schedule } from "../raft/mod.ts";
import { noteOpen, noteRead } from "./checks.ts";
import { commitRow } from "./commit.ts";
import { countSimEvent, isFrozen, type PgProcess, type PgSim, type SimPgNode, type SimSession } from "./node.ts";

const CLIENT_TIMEOUT_MS = 3000;

type ClientCoroutine = Generator<number, void, void>;

/** Starts clients that write and read on any server that admits them. */
export function startPgSimClients(sim: PgSim, clients: number): void {
  for (let client = 1; client <= clients; client++) {
    // Some clients stay connected to standbys, so they have a session during a promotion (R22).
    const staysConnected = client % 3 === 0;
    runClient(sim, clientLoop(sim, client, staysConnected));
  }
}

function runClient(sim: PgSim, coroutine: ClientCoroutine): void {
  const { done, value } = coroutine.next();
  if (!done) {
    schedule(sim.world, Math.max(0.01, value), () => runClient(sim, coroutine));
  }
}

function* clientLoop(sim: PgSim, client: number, staysConnected: boolean): ClientCoroutine {
  const { world } = sim;
  for (;;) {
    yield randomBetween(world, 5, 60);
    const node = chooseNode(sim, staysConnected);
    const proc = node?.proc;
    if (!node || !proc || !canConnect(sim, node, proc)) continue;
    const session: SimSession = { client, ended: false };
    proc.sessions.add(session);
    const operations = Math.ceil(randomBetween(world, 1, staysConnected ? 200 : 30));
    for (let i = 0; i < operations && !session.ended; i++) {
      yield* operate(sim, node, proc, session);
    }
    if (node.proc === proc) proc.sessions.delete(session);
    session.ended = true;
  }
}

function chooseNode(sim: PgSim, staysConnected: boolean): SimPgNode | undefined {
  const data = [...sim.nodes.values()].filter(({ isWitness }) => !isWitness);
  if (staysConnected || chance(sim.world, 0.1)) {
    return pickRandom(sim.world, data);
  }
  return data.find(({ proc }) => proc?.hbaOpen && proc.mode === "primary");
}

function canConnect(sim: PgSim, node: SimPgNode, proc: PgProcess): boolean {
  return proc.hasPostmaster && proc.hbaOpen && proc.mode !== "starting" && !isFrozen(sim, node) &&
    sim.world.nowMs >= proc.postmasterFrozenUntilMs && proc.sessions.size < 50;
}

function* operate(sim: PgSim, node: SimPgNode, proc: PgProcess, session: SimSession): ClientCoroutine {
  const { world } = sim;
  yield randomBetween(world, 5, 80);
  if (session.ended || node.proc !== proc || isFrozen(sim, node)) return;
  if (proc.mode !== "primary") return;
  noteOpen(sim, node, proc);
  noteRead(sim, node, proc);
  if (chance(world, 0.3)) return;
  const waiter = commitRow(sim, node, session);
  if (!waiter) return;
  countSimEvent(sim, "writes");
  const endMs = world.nowMs + CLIENT_TIMEOUT_MS;
  while (waiter.outcome === "waits" && world.nowMs < endMs && !session.ended) yield 3;
  // T3: when a client disconnects, its backend keeps waiting.
  if (waiter.outcome === "waits") countSimEvent(sim, "writes unknown");
  if (waiter.outcome === "warned") countSimEvent(sim, "writes warned");
}
