/**
 * A standalone router runs on an application's host, and polls the nodes' API for its routes. These tests start one
 * during an outage of a fake node, and check the error that its clients get. `ROUTER` has patterns for its messages.
 *
 * @module
 */
import { assertEquals, assertMatch, assertRejects, assertStringIncludes } from "@std/assert";
import { join } from "node:path";
import { pause, systemClock } from "../../../base/mod.ts";
import { allocatePorts } from "../../../tests/kits/base/ports.ts";
import { until } from "../../../tests/kits/nodes/until.ts";
import { openTestSession, OVER_TLS } from "../../../tests/kits/postgres/session_kit.ts";
import { NO_TIMEOUTS, TEST_ROUTER_SETTINGS } from "../../../tests/kits/server/router/router_kit.ts";
import { ROUTER } from "../../../tests/wording/patterns/router.ts";
import { generateCa } from "../../members/credentials/certificates.ts";
import { EMPTY_ROUTING_TABLE } from "../data_path/route_table.ts";
import type { SentRoutes } from "../router_update.ts";
import type { RouterPoll } from "../schemas.ts";
import { writeRouterCertificate } from "./certificate.ts";
import { runStandaloneRouter } from "./run.ts";

const HOST = "127.0.0.1";
const RESPONSE_DELAY_MS = 5;
/** How long a client waits for a primary before it gets the error. */
const WAIT_TIMEOUT_MS = 100;
/** The SQLSTATE of a server that is not ready. */
const CANNOT_CONNECT_NOW = "57P03";
const PLAINTEXT = {};

/** How the fake node differs from a healthy one. */
interface NodeFault {
  readonly isDown?: boolean;
  /** The HTTP status of its responses. */
  readonly status?: number;
  readonly hasQuorum?: boolean;
  /** The CA certificate that it passes on to routers. */
  readonly authority?: string;
  /** Whether its own certificate is from a CA that the router does not trust. */
  readonly isFromOtherCa?: boolean;
}

type Ca = ReturnType<typeof generateCa>;

const OUTAGES: readonly { name: string; fault: NodeFault; cause: RegExp }[] = [
  { name: "no node is reachable", fault: { isDown: true }, cause: ROUTER.noNodeResponds },
  { name: "the nodes have another CA", fault: { isFromOtherCa: true }, cause: ROUTER.unknownCa },
  { name: "its token was revoked", fault: { status: 401 }, cause: ROUTER.tokenRefused },
  { name: "the nodes have no quorum", fault: { hasQuorum: false }, cause: ROUTER.noQuorumBehindNodes },
  { name: "the node cannot read its CA", fault: { authority: "" }, cause: /has no usable CA/ },
];

for (const { name, fault, cause } of OUTAGES) {
  Deno.test(`a newly started router tells clients, with or without TLS, that ${name}`, async () => {
    await using stack = new AsyncDisposableStack();
    const port = await startRouter(stack, fault);

    await untilPlaintextClientIsTold(port, cause);
    const tlsError = await loginError(port, OVER_TLS);

    assertMatch(tlsError.message, cause);
    assertStringIncludes(tlsError.message, ROUTER.noPrimary);
    assertEquals(Reflect.get(tlsError, "code"), CANNOT_CONNECT_NOW);
  });
}

/** The routes of a cluster that has a primary. No client gets that far, so only `authority` matters. */
function routesWith(authority: string): SentRoutes {
  const primary = { member: 1, epoch: 1, host: HOST, name: HOST, port: 1 };
  return {
    sender: 1,
    membership: { index: 0, incarnations: [], apis: [] },
    access: { hba: "", guarded: [] },
    authority,
    electionTimeoutMs: 1000,
    progress: 1,
    hasLeader: true,
    table: { ...EMPTY_ROUTING_TABLE, epoch: 1, primary, why: "", maxLogins: 10 },
    hba: [],
  };
}

/** Serves the API that a router polls. */
async function startNode(directory: string, port: number, ca: Ca, fault: NodeFault): Promise<AsyncDisposable> {
  const { status = 200, hasQuorum = true, authority = ca.certificate.toString(), isFromOtherCa } = fault;
  const files = await writeRouterCertificate(directory, isFromOtherCa ? generateCa() : ca);
  const tls = { cert: await Deno.readTextFile(files.cert), key: await Deno.readTextFile(files.key) };
  return Deno.serve({ hostname: HOST, port, ...tls, onListen: () => {} }, async (request) => {
    const poll: RouterPoll = await request.json();
    await pause(systemClock(), RESPONSE_DELAY_MS);
    if (poll.confirm && !hasQuorum) return Response.json({ detail: "No quorum" }, { status: 503 });
    const update = { version: "", boot: "", sequence: 1, queries: [], routes: routesWith(authority) };
    return Response.json(update, { status });
  });
}

/** Starts a faulty node and a router for it, until `stack` is disposed. Returns the router's read-write port. */
async function startRouter(stack: AsyncDisposableStack, fault: NodeFault): Promise<number> {
  const directory = await Deno.makeTempDir();
  stack.defer(() => Deno.remove(directory, { recursive: true }));
  const [apiPort = 0, port = 0] = allocatePorts(2);
  const ca = generateCa();
  const tokenFile = join(directory, "token");
  const caFile = join(directory, "ca.crt");
  await Deno.writeTextFile(tokenFile, crypto.randomUUID(), { mode: 0o600 });
  await Deno.writeTextFile(caFile, ca.certificate.toString());
  if (!fault.isDown) stack.use(await startNode(directory, apiPort, ca, fault));

  const stop = new AbortController();
  const running = runStandaloneRouter({
    version: "0.0.0",
    settings: {
      ...TEST_ROUTER_SETTINGS,
      ...NO_TIMEOUTS,
      waitTimeoutMs: WAIT_TIMEOUT_MS,
      readWrite: { host: HOST, port },
      tls: "terminate",
      encryptsLoopback: true,
    },
    apis: [`https://${HOST}:${apiPort}`],
    tokenFile,
    caFile,
    stateFile: null,
    tls: null,
    health: null,
    drainTimeoutMs: 0,
    signal: stop.signal,
    force: stop.signal,
    isRestarting: () => false,
  });
  stack.defer(() => {
    stop.abort();
    return running;
  });
  return port;
}

function loginError(port: number, options: typeof OVER_TLS): Promise<Error> {
  return assertRejects(() => openTestSession(port, options), Error);
}

/** Logs in without TLS until the error names the cause, which the router knows only after its first poll. */
async function untilPlaintextClientIsTold(port: number, cause: RegExp): Promise<void> {
  await until(async () => {
    const { message } = await loginError(port, PLAINTEXT);
    assertMatch(message, cause);
    return true;
  }, { what: "the router has detected the outage" });
}
