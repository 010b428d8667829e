import { assertEquals } from "@std/assert";
import { pause, present, systemClock, withTimeout, writeAll } from "../../../../base/mod.ts";
import type { ClusterPhase, ClusterState } from "../../../../pg/cluster/mod.ts";
import type { Observations } from "../../../../pg/policy/mod.ts";
import {
  bytesOfRawText,
  CANCEL_REQUEST,
  encodeRawMessage,
  PG_PROTOCOL_VERSION,
  rawInteger,
  type RawText,
  rawTextOf,
  SSL_REQUEST,
} from "../../../../pg/protocol/mod.ts";
import type { NodeConfig } from "../../../../server/platform/config/node_config.ts";
import { ClusterRoutes, type ClusterRoutesOptions } from "../../../../server/router/cluster_routes.ts";
import { Router, type RouterOptions } from "../../../../server/router/router.ts";
import type { RouterJson } from "../../../../server/router/schemas.ts";
import type { DatabaseMoveFacts } from "../../../../server/router/data_path/scripts/database_facts.ts";
import {
  openPhase,
  reportsByMember,
  routedMember,
  routedPrimaryReport,
  routedStandbyReport,
  routedState,
} from "./routes_kit.ts";

const HOST = "127.0.0.1";
const DECODER = new TextDecoder();
/** The timeout for an expected event. Not a performance target. */
const TIMEOUT_MS = 20_000;

/** Longer than any test, so that a timeout or a lease expires only where a test shortens it. */
export const NEVER_MS = 600_000;

/** Settings under which the machine's speed decides nothing. */
export const NO_TIMEOUTS = {
  waitTimeoutMs: NEVER_MS,
  startupTimeoutMs: NEVER_MS,
  connectTimeoutMs: NEVER_MS,
  quietTimeoutMs: NEVER_MS,
  holdTimeoutMs: NEVER_MS,
};

/** A router in front of three fake servers. Node 1 is the primary of epoch 1. */
export interface RouterFixture extends AsyncDisposable {
  /** Returns how often the router asked its node to confirm the cluster state. */
  confirms(): number;
  /** Returns how often the router queried which backends wait for synchronous replication. */
  questions(): number;
  readonly router: Router;
  readonly servers: readonly FakeServer[];
  /** Changes the cluster view of the router's node. */
  know(change: Partial<FakeClusterView>): void;
  /** Opens a client's connection. */
  dial(portKind?: "read_write" | "read_only"): Promise<TestConnection>;
  /** Opens a client connection and sends the startup packet. */
  login(portKind?: "read_write" | "read_only"): Promise<TestConnection>;
  /** Waits until the router's statistics meet a condition. */
  until(holds: (stats: RouterJson) => boolean): Promise<RouterJson>;
  /** Changes settings of the running router. */
  configure(change: Partial<NodeConfig["router"]>): Promise<void>;
}

/** The cluster view of the router's node. */
export interface FakeClusterView {
  readonly phase: ClusterPhase;
  readonly grant: Parameters<typeof routedState>[1];
  readonly seen: Observations;
  readonly configs: ClusterState["configs"];
  /** Whether a majority answers. */
  readonly hasContact: boolean;
  /** The length of the router's lease. It is read once, at the start. */
  readonly electionTimeoutMs: number;
  /** Whether statements wait for standbys. */
  readonly waits: boolean;
}

/** A connection with a receive buffer. */
export interface TestConnection extends Disposable {
  readonly conn: Deno.TcpConn;
  send(bytes: Uint8Array | string): Promise<void>;
  /** Reads exactly `count` bytes. */
  take(count: number): Promise<Uint8Array>;
  /** Reads until the peer closes the connection. */
  rest(): Promise<string>;
}

/** A fake PostgreSQL server that passes its connections to the test. */
export interface FakeServer extends Disposable {
  readonly port: number;
  /** Waits for the next connection. */
  next(): Promise<TestConnection>;
  /** Waits for the next connection and completes its startup with a unique PID and cancel key. */
  session(): Promise<TestConnection>;
  /** Returns the number of accepted connections. */
  count(): number;
}

/** Encodes a startup packet, or with another code a request without a body. */
export function startupPacket(code = PG_PROTOCOL_VERSION, body = "user\0u\0\0"): Uint8Array {
  return protocolMessage("", rawInteger(code) + (code === PG_PROTOCOL_VERSION ? body : ""));
}

export const TLS_REQUEST_PACKET: Uint8Array = startupPacket(SSL_REQUEST);

/** Makes a cancel request. */
export function cancelPacket(pid: number, key: number): Uint8Array {
  return protocolMessage("", rawInteger(CANCEL_REQUEST) + rawInteger(pid) + rawInteger(key));
}

/** Encodes a message. Each character of a text is one byte. */
export function protocolMessage(type: string, body: RawText | Uint8Array): Uint8Array {
  return new Uint8Array(bytesOfRawText(encodeRawMessage(type, typeof body === "string" ? body : rawTextOf(body))));
}

/** Encodes a server's response to a startup packet under trust authentication. */
export function serverGreeting(pid: number, key: number): Uint8Array {
  return Uint8Array.of(
    ...protocolMessage("R", new Uint8Array(4)),
    ...protocolMessage("K", rawInteger(pid) + rawInteger(key)),
    ...protocolMessage("Z", "I"),
  );
}

/** The length of {@linkcode serverGreeting}. */
export const GREETING_BYTES = 9 + 13 + 6;

/** The view of three healthy nodes. Node 1 is the primary of epoch 1. */
export const HEALTHY_CLUSTER: FakeClusterView = {
  phase: openPhase(1),
  grant: { winner: 1, epoch: 1 },
  seen: reportsByMember([1, routedPrimaryReport(1, 1)], [2, routedStandbyReport(2, 1)], [3, routedStandbyReport(3, 1)]),
  configs: [],
  hasContact: true,
  electionTimeoutMs: NEVER_MS,
  waits: false,
};

/** More process IDs than a test of cancel requests has sessions. */
const ALL_BACKENDS = [...Array(100).keys()];

/** The settings of a router that runs without a node. */
export const TEST_ROUTER_SETTINGS: NodeConfig["router"] = {
  publicHost: null,
  readWrite: { host: HOST, port: 0 },
  readOnly: { host: HOST, port: 0 },
  threads: 1,
  maxConnections: 200,
  maxWaiting: 100,
  maxLogins: 100,
  waitTimeoutMs: 10_000,
  startupTimeoutMs: 10_000,
  connectTimeoutMs: 2000,
  idleTimeoutMs: 0,
  stallTimeoutMs: 60_000,
  maxLagBytes: 1000,
  readOnlyFallback: true,
  proxyProtocol: false,
  tls: "passthrough",
  passthroughName: null,
  readOnlyWithoutLeader: false,
  quietTimeoutMs: 3000,
  holdTimeoutMs: 2000,
  sessionSettings: [],
};

/** A database without definitions or unlogged relations. */
export const EMPTY_DATABASE: DatabaseMoveFacts = {
  oid: "5",
  version: "",
  settings: [],
  isListComplete: false,
  movePresets: [],
  blockers: [],
  sequenceReader: null,
  catchesErrors: false,
  unlogged: [],
  advisoryLockPids: [],
};

const noAgent = (): Promise<never> => Promise.reject(new Error("No agent"));

/** Starts a router without a node. `cluster` plays what it needs of one. */
export function startTestRouter(
  settings: Partial<NodeConfig["router"]> | (() => NodeConfig["router"]),
  hba: string,
  { syncWaiters = noAgent, ...cluster }:
    & Pick<ClusterRoutesOptions, "state" | "observations" | "confirm" | "electionTimeoutMs">
    & { syncWaiters?(): Promise<readonly number[]> },
  certificates: RouterOptions["certificates"] = null,
): Promise<Router> {
  const all = { ...TEST_ROUTER_SETTINGS, ...settings };
  const node = { ...cluster, settings: typeof settings === "function" ? settings : () => all, clock: systemClock() };
  const source = new ClusterRoutes({
    ...node,
    id: 1,
    signal: new AbortController().signal,
    hasLeader: () => true,
    agents: {
      answer: async ({ kind }) => {
        if (kind === "search") return JSON.stringify(EMPTY_DATABASE);
        return kind === "sync_waiters" ? (await syncWaiters()).join() : noAgent();
      },
      verifier: noAgent,
    },
  });
  const access = { hba, guarded: ["postgres"] };
  // A self-test would be one more connection to the fake servers.
  return Router.start({ ...node, source, certificates, access, onReport: () => {}, selfTest: null });
}

/** Starts three fake servers and a router in front of them. */
export async function openRouterFixture(
  settings: Partial<NodeConfig["router"]> = {},
  known: Partial<FakeClusterView> = {},
  hba = "host all all all trust",
): Promise<RouterFixture> {
  await using stack = new AsyncDisposableStack();
  const servers = [1, 2, 3].map(() => stack.use(openServer()));
  const members = servers.map(({ port }, at) => routedMember(at + 1, { port }));
  const now = { known: { ...HEALTHY_CLUSTER, ...known }, confirms: 0, questions: 0 };
  const cache: { of: FakeClusterView | null; state: ClusterState | null } = { of: null, state: null };
  let all = { ...TEST_ROUTER_SETTINGS, ...NO_TIMEOUTS, ...settings };
  const router = await startTestRouter(() => all, hba, {
    electionTimeoutMs: () => now.known.electionTimeoutMs,
    state: () => {
      const { phase, grant, configs } = now.known;
      if (cache.of !== now.known) cache.state = null;
      cache.of = now.known;
      return cache.state ??= { ...routedState(phase, grant, members), configs };
    },
    observations: () => now.known.seen,
    confirm: () => {
      now.confirms += 1;
      return now.known.hasContact ? Promise.resolve() : Promise.reject(new Error());
    },
    syncWaiters: async () => {
      now.questions += 1;
      // Like a real query, yield to the event loop. Otherwise a slow machine polls without ever receiving a message.
      await pause(systemClock(), 1);
      return now.known.waits ? ALL_BACKENDS : [];
    },
  });
  const wires: TestConnection[] = [];
  const ending = stack.move();
  const { ports } = router;
  const dial: RouterFixture["dial"] = async (portKind = "read_write") => {
    const conn = await Deno.connect({ hostname: HOST, port: ports[portKind] ?? 0 });
    const wire = wireOf(conn);
    wires.push(wire);
    return wire;
  };
  return {
    router,
    servers,
    know: (change) => {
      now.known = { ...now.known, ...change };
      router.refreshRoutes();
    },
    configure: async (change) => {
      all = { ...all, ...change };
      router.refreshRoutes();
      // A loop answers only after it has taken the settings.
      await router.stats();
    },
    confirms: () => now.confirms,
    questions: () => now.questions,
    dial,
    login: async (portKind) => {
      const wire = await dial(portKind);
      await wire.send(startupPacket());
      return wire;
    },
    until: async (holds) => {
      for (const endMs = performance.now() + TIMEOUT_MS; performance.now() < endMs;) {
        // On a busy machine a thread may answer too late for one request. One that hangs fails the last.
        const stats = await router.stats().catch(() => null);
        if (stats && holds(stats)) return stats;
        await new Promise((resolve) => setTimeout(resolve, 10));
      }
      throw new Error(`Never so: ${JSON.stringify(await router.stats())}`);
    },
    [Symbol.asyncDispose]: async () => {
      await router[Symbol.asyncDispose]();
      for (const wire of wires) wire[Symbol.dispose]();
      await ending.disposeAsync();
    },
  };
}

/** Waits until the router has looked up every cancel request that it currently holds. */
export async function untilCancelsLookedUp(scene: RouterFixture): Promise<void> {
  // The lookup in progress may have started before the latest cancel request.
  const enough = scene.questions() + 2;
  await scene.until(() => scene.questions() >= enough);
}

/** Waits until the router has a lease. Without one, it gives that as its reason for refusing a client. */
export async function untilLeased(scene: RouterFixture): Promise<void> {
  await scene.until(({ has_quorum }) => has_quorum);
}

/** Returns the fake server of a node. */
export function fakeServerOf({ servers }: RouterFixture, id: number): FakeServer {
  return present(servers[id - 1], `server ${id}`);
}

/** Establishes a session through the router and returns both ends. */
export async function establishSession(
  scene: RouterFixture,
  id = 1,
  portKind: "read_write" | "read_only" = "read_write",
): Promise<{ client: TestConnection; server: TestConnection }> {
  const client = await scene.login(portKind);
  const server = await fakeServerOf(scene, id).session();
  await client.take(GREETING_BYTES);
  return { client, server };
}

/** Sends a text from one end to the other. */
export async function echo(from: TestConnection, to: TestConnection, text: string): Promise<void> {
  await from.send(text);
  assertEquals(DECODER.decode(await to.take(text.length)), text);
}

function openServer(): FakeServer {
  const listener = Deno.listen({ hostname: HOST, port: 0 });
  const wires: TestConnection[] = [];
  let isClosed = false;
  let taken = 0;
  let arrived = Promise.withResolvers<void>();
  // Accept eagerly, to count even the connections that the test never asks for.
  const accepting = (async (): Promise<void> => {
    for await (const conn of listener) {
      // It may have been accepted just before the listener was closed.
      if (isClosed) return conn.close();
      wires.push(wireOf(conn));
      arrived.resolve();
    }
  })();
  accepting.catch(() => {});
  const next = async (): Promise<TestConnection> => {
    while (taken >= wires.length) {
      arrived = Promise.withResolvers();
      await inTime(arrived.promise, "a connection");
    }
    return present(wires[taken++], "a connection");
  };
  return {
    port: listener.addr.port,
    next,
    session: async () => {
      const wire = await next();
      await wire.take(startupPacket().length);
      const number = taken;
      await wire.send(serverGreeting(number, 1000 + number));
      return wire;
    },
    count: () => wires.length,
    [Symbol.dispose]: () => {
      if (!isClosed) listener.close();
      isClosed = true;
      for (const wire of wires) wire[Symbol.dispose]();
    },
  };
}

function wireOf(conn: Deno.TcpConn): TestConnection {
  let held = new Uint8Array();
  let isClosed = false;
  const chunk = new Uint8Array(65_536);
  const fill = async (): Promise<boolean> => {
    const got = await inTime(conn.read(chunk), "bytes");
    if (got === null) return false;
    held = Uint8Array.from([...held, ...chunk.subarray(0, got)]);
    return true;
  };
  return {
    conn,
    send: (value) => writeAll(conn, value),
    take: async (count) => {
      while (held.length < count) {
        if (!await fill()) throw new Error("The other end has hung up");
      }
      const taken = held.slice(0, count);
      held = held.slice(count);
      return taken;
    },
    rest: async () => {
      try {
        while (await fill()) { /* all of it */ }
      } catch (error) {
        if (!(error instanceof Deno.errors.ConnectionReset)) throw error;
      }
      return DECODER.decode(held);
    },
    [Symbol.dispose]: () => {
      if (isClosed) return;
      isClosed = true;
      conn.close();
    },
  };
}

async function inTime<T>(work: Promise<T>, what: string): Promise<T> {
  const result = await withTimeout(work, { clock: systemClock(), timeoutMs: TIMEOUT_MS });
  if (result === null) throw new Error(`Not in time: ${what}`);
  return result.value;
}
