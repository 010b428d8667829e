// ctl's HTTP client, against fake nodes. `node.seen` lists the requests that a fake has received. `fakeProblem()` is an
// error response of the API, with the text "Detail of CODE" and the request ID "c0ffee".
//
// A request has an "unknown outcome" if it may or may not have been applied. Each write carries an idempotency key.
// That makes a put safe to repeat, but not a membership change.

import { assert, assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { type Clock, systemClock } from "../../base/mod.ts";
import { withTempDirectory } from "../../tests/kits/base/directory.ts";
import { freePort } from "../../tests/kits/base/ports.ts";
import {
  clockOfRequests,
  type FakeNode,
  fakeProblem,
  type FakeResponder,
  maskVolatile,
  runMain,
  startFakeNode,
} from "../../tests/kits/cli/cli_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { COMMAND_LINE } from "../../tests/wording/patterns/command_line.ts";
import { EXIT } from "../framework/failure.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const READ = ["kv", "get", "key"];
const PUT = ["kv", "put", "key", "value"];
const MEMBERSHIP_CHANGE = ["node", "add", "4", "host:7400"];

const TIMEOUT_MS = 60_000;
const WITH_TIMEOUT = ["--timeout", `${TIMEOUT_MS}ms`];

const success = (): Response => Response.json({ value: "value" });
const noLeader = (): Response => fakeProblem(503, "not_leader");
const noQuorum = (): Response => fakeProblem(503, "no_quorum");
const stopping = (): Response => fakeProblem(503, "stopping");
const unknownOutcome = (): Response => fakeProblem(504, "outcome_unknown");

/** Responds with each of these in turn, and then repeats the last. */
function inTurn(...responses: (() => Response)[]): FakeResponder {
  return (_request, requestNumber) => {
    const respond = responses[requestNumber - 1] ?? responses.at(-1);
    assert(respond);
    return respond();
  };
}

/** Returns the value that a header had in each request to the node. */
function headerValues(node: FakeNode, name: string): (string | null)[] {
  return node.seen.map(({ headers }) => headers.get(name));
}

/** Returns an address that refuses connections. */
function closedAddress(): string {
  return `127.0.0.1:${freePort()}`;
}

// Retries

const RETRIED_READS = [
  { name: "there is no leader", error: noLeader },
  { name: "there is no quorum", error: noQuorum },
  { name: "its outcome is unknown", error: unknownOutcome },
  { name: "the node is busy", error: () => fakeProblem(429, "busy") },
  { name: "a proxy rejects it", error: () => new Response("bad gateway", { status: 502 }) },
];

for (const { name, error } of RETRIED_READS) {
  Deno.test(`ctl retries a read, without an idempotency key, when ${name}`, async () => {
    await using node = startFakeNode(inTurn(error, error, success));

    const { code } = await runMain(["ctl", "--api", node.api, ...READ]);

    assertEquals(code, EXIT.ok);
    assertEquals(headerValues(node, "idempotency-key"), [null, null, null]);
  });
}

const RETRIED_WRITES = [
  { name: "a put when there is no leader", command: PUT, error: noLeader },
  { name: "a put whose outcome is unknown", command: PUT, error: unknownOutcome },
  { name: "a put while the node stops", command: PUT, error: stopping },
  { name: "a membership change when there is no leader", command: MEMBERSHIP_CHANGE, error: noLeader },
];

for (const { name, command, error } of RETRIED_WRITES) {
  Deno.test(`ctl retries ${name}, with the same idempotency key`, async () => {
    await using node = startFakeNode(inTurn(error, error, success));

    const { code } = await runMain(["ctl", "--api", node.api, ...command]);

    assertEquals(code, EXIT.ok);
    const [firstKey, ...laterKeys] = headerValues(node, "idempotency-key");
    assert(firstKey);
    assertEquals(laterKeys, [firstKey, firstKey]);
  });
}

const NOT_RETRIED = [
  {
    name: "a missing key",
    command: READ,
    error: () => fakeProblem(404, "not_found"),
    exitCode: EXIT.failure,
    message: "Detail of not_found",
  },
  {
    name: "a missing token",
    command: READ,
    error: () => fakeProblem(401, "unauthorized"),
    exitCode: EXIT.failure,
    message: "Specify a token with --token-file",
  },
  {
    name: "a compare-and-set that did not match",
    command: PUT,
    error: () => fakeProblem(412, "precondition_failed", { current: { value: "x" } }),
    exitCode: EXIT.failure,
    message: 'Current value: {"value":"x"}',
  },
  {
    name: "a membership change of unknown outcome",
    command: MEMBERSHIP_CHANGE,
    error: unknownOutcome,
    exitCode: EXIT.unknown,
    message: "The change may have been applied",
  },
  {
    name: "a membership change while the node stops",
    command: MEMBERSHIP_CHANGE,
    error: stopping,
    exitCode: EXIT.failure,
    message: "Detail of stopping",
  },
  {
    name: "a response that is not from the API",
    command: READ,
    error: () => new Response("<html>", { status: 404 }),
    exitCode: EXIT.failure,
    message: "failed with HTTP status 404",
  },
];

for (const { name, command, error, exitCode, message } of NOT_RETRIED) {
  Deno.test(`ctl reports ${name} without a retry`, async (t) => {
    await using node = startFakeNode(error);

    const { code, out, err } = await runMain(["ctl", "--api", node.api, ...command]);

    assertEquals(node.seen.length, 1);
    assertEquals(code, exitCode);
    assertEquals(out, "");
    assertStringIncludes(err, message);
    await assertWording(t, maskVolatile(err));
  });
}

// These refusals of a retry do not tell whether the first attempt was applied.
const INCONCLUSIVE_REFUSALS = { unauthorized: 401, forbidden: 403, conflict: 409, too_large: 413 };

for (const [refusal, status] of Object.entries(INCONCLUSIVE_REFUSALS)) {
  Deno.test(`the outcome of a put stays unknown if its retry is refused as ${refusal}`, async () => {
    await using node = startFakeNode(inTurn(unknownOutcome, () => fakeProblem(status, refusal)));

    const { code, err } = await runMain(["ctl", "--api", node.api, ...PUT]);

    assertEquals(node.seen.length, 2);
    assertEquals(code, EXIT.unknown);
    assertStringIncludes(err, `Detail of ${refusal}`);
    assertStringIncludes(err, "not known");
    const [key] = headerValues(node, "idempotency-key");
    assertStringIncludes(err, `pgraft ctl raft change ${key}`);
  });
}

const CONCLUSIVE_REFUSALS = [
  // The node checks the idempotency key before the precondition, so the first attempt was not applied.
  { name: "a put whose retry fails its precondition", command: PUT, status: 412, refusal: "precondition_failed" },
  { name: "a read whose retry is refused", command: READ, status: 401, refusal: "unauthorized" },
];

for (const { name, command, status, refusal } of CONCLUSIVE_REFUSALS) {
  Deno.test(`${name} has failed, despite an unknown outcome before`, async () => {
    await using node = startFakeNode(inTurn(unknownOutcome, () => fakeProblem(status, refusal)));

    const { code, err } = await runMain(["ctl", "--api", node.api, ...command]);

    assertEquals(node.seen.length, 2);
    assertEquals(code, EXIT.failure);
    assertStringIncludes(err, `Detail of ${refusal}`);
    assert(!err.includes("not known"), err);
    assert(!err.includes("pgraft ctl raft change"), err);
  });
}

Deno.test("ctl prints its retry notice only once", async () => {
  await using node = startFakeNode(inTurn(noQuorum, noQuorum, noQuorum, success));

  const { err } = await runMain(["ctl", "--api", node.api, ...READ]);

  assertEquals(err.match(/retrying/g)?.length, 1);
});

Deno.test("ctl prints no retry notice with -q", async () => {
  await using node = startFakeNode(inTurn(noQuorum, noQuorum, noQuorum, success));

  const { err } = await runMain(["ctl", "--api", node.api, "-q", ...READ]);

  assertEquals(err, "");
});

Deno.test("ctl does not resend a membership change when the connection breaks", async () => {
  await using server = startDroppingServer();

  const { code, err } = await runMain(["ctl", "--api", server.api, ...MEMBERSHIP_CHANGE]);

  assertEquals(server.countRequests(), 1);
  assertEquals(code, EXIT.unknown);
  assertMatch(err, COMMAND_LINE.outcomeUnknown);
});

Deno.test("ctl resends a put when the connection breaks", async () => {
  await using server = startDroppingServer();
  const clock = clockOfRequests(server.countRequests, TIMEOUT_MS / 2); // Two requests use up the timeout.

  const { code } = await runMain(["ctl", "--api", server.api, ...WITH_TIMEOUT, ...PUT], { clock });

  assertEquals(server.countRequests(), 2);
  assertEquals(code, EXIT.unknown);
});

// Timeouts

/** Runs a command with two addresses. Returns the timeout that it sends to the first, or null for none. */
async function timeoutSentWith(command: string[]): Promise<number | null> {
  await using node = startFakeNode(() => Response.json({}));
  await runMain(["ctl", "--api", `${node.api},${closedAddress()}`, ...WITH_TIMEOUT, ...command]);
  assertEquals(node.seen.length, 1);
  const [header] = headerValues(node, "x-pgraft-timeout-ms");
  return header === null ? null : Number(header);
}

Deno.test("ctl sends no timeout with a read", async () => {
  assertEquals(await timeoutSentWith(READ), null);
});

Deno.test("ctl keeps half of the timeout of a put for the second address", async () => {
  const timeoutMs = await timeoutSentWith(PUT);

  assert(timeoutMs !== null);
  assert(timeoutMs <= TIMEOUT_MS / 2, `${timeoutMs} ms`);
});

Deno.test("ctl does not split the timeout of a membership change, which it cannot repeat elsewhere", async () => {
  const timeoutMs = await timeoutSentWith(MEMBERSHIP_CHANGE);

  assert(timeoutMs !== null);
  assert(timeoutMs > TIMEOUT_MS / 2, `${timeoutMs} ms`);
});

const RETRIED_UNTIL_TIMEOUT = [
  { name: "a read without a leader", command: READ, error: noLeader, exitCode: EXIT.noLeader },
  { name: "a put without a quorum", command: PUT, error: noQuorum, exitCode: EXIT.noLeader },
  { name: "a put of unknown outcome", command: PUT, error: unknownOutcome, exitCode: EXIT.unknown },
  { name: "a read of unknown outcome", command: READ, error: unknownOutcome, exitCode: EXIT.unknown },
];

for (const { name, command, error, exitCode } of RETRIED_UNTIL_TIMEOUT) {
  Deno.test(`ctl stops retrying ${name} at --timeout`, async () => {
    await using node = startFakeNode(error);
    const clock = clockOfRequests(() => node.seen.length, TIMEOUT_MS / 2); // Two requests use up the timeout.

    const { code } = await runMain(["ctl", "--api", node.api, ...WITH_TIMEOUT, ...command], { clock });

    assertEquals(node.seen.length, 2);
    assertEquals(code, exitCode);
  });
}

Deno.test("ctl reports the details of the last error when its retry times out", async () => {
  const otherLeader = (): Response => fakeProblem(503, "not_leader", { leader: { id: 2, api: "10.0.0.2:8008" } });
  const endlessResponse = (): Response => new Response(new ReadableStream());
  await using node = startFakeNode(inTurn(otherLeader, endlessResponse));
  const clock = clockOfRequests(() => node.seen.length, TIMEOUT_MS - 100); // The retry is left with 100 ms.

  const { err } = await runMain(["ctl", "--api", node.api, ...WITH_TIMEOUT, ...READ], { clock });

  assertStringIncludes(err, "Node 2 is the Raft leader; try --api 10.0.0.2:8008");
  assertStringIncludes(err, `Reported by ${node.api}, request c0ffee`);
});

Deno.test("ctl names the address and the timeout when a read times out", async () => {
  using server = startUnresponsiveServer();
  const clock = clockWithOneTimeout();

  const { code, err } = await runMain(["ctl", "--api", server.api, "-t0.2", ...READ], { clock });

  assertEquals(code, EXIT.unknown);
  assertStringIncludes(err, "No node responded within 200ms");
  assertStringIncludes(err, server.api);
});

Deno.test("ctl explains how to look up the outcome when a write times out", async () => {
  using server = startUnresponsiveServer();
  const clock = clockWithOneTimeout();

  const { code, err } = await runMain(["ctl", "--api", server.api, "-t0.2", ...MEMBERSHIP_CHANGE], { clock });

  assertEquals(code, EXIT.unknown);
  assertMatch(err, COMMAND_LINE.outcomeUnknown);
  assertStringIncludes(err, "pgraft ctl raft change ");
});

Deno.test("Ctrl-C interrupts a request", async (t) => {
  using server = startUnresponsiveServer();

  const { code, err } = await runMain(["ctl", "--api", server.api, "raft", "log", "tail"], {
    onListen: (pressCtrlC) => queueMicrotask(pressCtrlC),
  });

  assertEquals(code, EXIT.interrupted);
  assertStringIncludes(err, "Interrupted");
  await assertWording(t, err);
});

// Addresses

Deno.test("ctl reads the address from PGRAFT_API", async () => {
  await using node = startFakeNode(success);

  const { code } = await runMain(["ctl", ...READ], { env: { PGRAFT_API: node.api } });

  assertEquals(code, EXIT.ok);
  assertEquals(node.seen.length, 1);
});

Deno.test("ctl tries the next address when the first refuses the connection", async () => {
  await using node = startFakeNode(success);

  const { code } = await runMain(["ctl", "--api", `${closedAddress()},${node.api}`, ...READ]);

  assertEquals(code, EXIT.ok);
  assertEquals(node.seen.length, 1);
});

Deno.test("ctl tries the next address when the first does not respond", async () => {
  using unresponsive = startUnresponsiveServer();
  await using node = startFakeNode(success);
  const args = ["ctl", "--api", unresponsive.api, "--api", node.api, ...WITH_TIMEOUT, ...READ];

  const { code, out } = await runMain(args, { clock: clockWithOneTimeout() });

  assertEquals(code, EXIT.ok);
  assertEquals(out, "value");
});

Deno.test("ctl sends later requests to the node that responded", async () => {
  await using failing = startFakeNode(noQuorum);
  await using healthy = startFakeNode(({ path }) =>
    Response.json(path === "/v1/cluster" ? { leader_id: 1, has_quorum: true } : {})
  );

  // This command sends two requests: for the state of the cluster, and for that of the node.
  const { code } = await runMain(["ctl", "--api", `${failing.api},${healthy.api}`, "status"]);

  assertEquals(code, EXIT.ok);
  assertEquals(failing.seen.length, 1);
  assertEquals(healthy.seen.length, 2);
});

Deno.test("ctl does not follow a redirect", async () => {
  await using target = startFakeNode(success);
  await using node = startFakeNode(() => Response.redirect(`http://${target.api}/v1/kv/key`, 307));

  const { code } = await runMain(["ctl", "--api", node.api, ...READ]);

  assertEquals(code, EXIT.failure);
  assertEquals(target.seen, []);
});

// Tokens

/** A token needs at least 16 characters. */
const TOKEN = "token-of-sixteen-or-more";

/** Runs a test with the path of a file that holds `TOKEN`, and has this mode. */
function withTokenFile(mode: number, run: (path: string) => Promise<void>): Promise<void> {
  return withTempDirectory(async (directory) => {
    const path = `${directory}/token`;
    await Deno.writeTextFile(path, `${TOKEN}\n`);
    await Deno.chmod(path, mode);
    await run(path);
  });
}

Deno.test("ctl sends the token from --token-file", () =>
  withTokenFile(0o600, async (path) => {
    await using node = startFakeNode(success);

    const { code } = await runMain(["ctl", "--api", node.api, "--token-file", path, ...READ]);

    assertEquals(code, EXIT.ok);
    assertEquals(headerValues(node, "authorization"), [`Bearer ${TOKEN}`]);
  }));

Deno.test("ctl rejects a token file that others can read, without revealing the token", () =>
  withTokenFile(0o644, async (path) => {
    await using node = startFakeNode(success);

    const { code, err } = await runMain(["ctl", "--api", node.api, "--token-file", path, ...READ]);

    assertEquals(code, EXIT.failure);
    assertEquals(node.seen, []);
    assertStringIncludes(err, "chmod 600");
    assert(!err.includes("sixteen"), "Part of the token was printed");
  }));

Deno.test("ctl sends no Authorization header without a token", async () => {
  await using node = startFakeNode(success);

  await runMain(["ctl", "--api", node.api, ...READ]);

  assertEquals(headerValues(node, "authorization"), [null]);
});

// Faulty servers, and a clock for them

/** Starts a server that accepts connections and never responds. */
function startUnresponsiveServer(): Disposable & { readonly api: string } {
  const listener = Deno.listen({ hostname: "127.0.0.1", port: freePort() });
  return { api: `127.0.0.1:${listener.addr.port}`, [Symbol.dispose]: () => listener.close() };
}

/** Starts a server that reads each request, and then closes the connection without a response. */
function startDroppingServer(): AsyncDisposable & { readonly api: string; countRequests(): number } {
  const listener = Deno.listen({ hostname: "127.0.0.1", port: freePort() });
  let requests = 0;
  async function serve(): Promise<void> {
    for await (const connection of listener) {
      await connection.read(new Uint8Array(4096));
      requests += 1;
      connection.close();
    }
  }
  const serving = serve();
  return {
    api: `127.0.0.1:${listener.addr.port}`,
    countRequests: () => requests,
    async [Symbol.asyncDispose](): Promise<void> {
      listener.close();
      await serving;
    },
  };
}

/** A clock whose first wait ends at once, so that the first attempt times out. Later waits take real time. */
function clockWithOneTimeout(): Clock {
  let nowMs = 0;
  return {
    nowMs: () => nowMs,
    after: (delayMs, run) =>
      systemClock().after(nowMs === 0 ? 0 : delayMs, () => {
        nowMs += delayMs;
        run();
      }),
  };
}
