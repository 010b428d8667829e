// Runs a whole standalone router against a fake node, to check the error that clients get during an outage.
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
const WAIT_TIMEOUT_MS = 100;

interface NodeBehavior {
  readonly status?: number;
  readonly hasQuorum?: boolean;
  readonly authority?: string;
  readonly isFromOtherCa?: boolean;
}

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

/** Starts a router for one fake node, or for a closed port. Returns its read-write port. */
async function startRouter(stack: AsyncDisposableStack, node: NodeBehavior | null): Promise<number> {
  const directory = await Deno.makeTempDir();
  stack.defer(() => Deno.remove(directory, { recursive: true }));
  const [apiPort = 0, port = 0] = allocatePorts(2);
  const ca = generateCa();
  const [tokenFile, caFile] = [join(directory, "token"), join(directory, "ca.crt")];
  await Deno.writeTextFile(tokenFile, crypto.randomUUID(), { mode: 0o600 });
  await Deno.writeTextFile(caFile, ca.certificate.toString());

  if (node) {
    const { status = 200, hasQuorum = true, authority = ca.certificate.toString(), isFromOtherCa } = node;
    const files = await writeRouterCertificate(directory, isFromOtherCa ? generateCa() : ca);
    const tls = { cert: await Deno.readTextFile(files.cert), key: await Deno.readTextFile(files.key) };
    stack.use(Deno.serve({ hostname: HOST, port: apiPort, ...tls, onListen: () => {} }, async (request) => {
      const poll: RouterPoll = await request.json();
      await pause(systemClock(), RESPONSE_DELAY_MS);
      if (poll.confirm && !hasQuorum) return Response.json({ detail: "No quorum" }, { status: 503 });
      return Response.json({ version: "", boot: "", sequence: 1, queries: [], routes: routesWith(authority) }, {
        status,
      });
    }));
  }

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

const OUTAGES: readonly (readonly [string, NodeBehavior | null, RegExp])[] = [
  ["no node is reachable", null, ROUTER.noNodeResponds],
  ["the nodes have another CA", { isFromOtherCa: true }, ROUTER.unknownCa],
  ["the token was revoked", { status: 401 }, ROUTER.tokenRefused],
  ["the nodes have no quorum", { hasQuorum: false }, ROUTER.noQuorumBehindNodes],
  ["the node cannot read its CA", { authority: "" }, /has no usable CA/],
];

for (const [outage, node, cause] of OUTAGES) {
  Deno.test(`a newly started router reports to plaintext and TLS clients that ${outage}`, async () => {
    await using stack = new AsyncDisposableStack();
    const port = await startRouter(stack, node);
    const refusalOf = (options: typeof OVER_TLS): Promise<Error> =>
      assertRejects(() => openTestSession(port, options), Error);

    await until(async () => assertMatch((await refusalOf({})).message, cause) ?? true, {
      what: "the router has detected the outage",
    });
    const refusal = await refusalOf(OVER_TLS);

    assertMatch(refusal.message, cause);
    assertStringIncludes(refusal.message, ROUTER.noPrimary);
    assertEquals(Reflect.get(refusal, "code"), "57P03");
  });
}
