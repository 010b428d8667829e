// Tests the audit log of API calls. A call is of the kind "control" if it changes the cluster, and "data" if it changes
// a key of the key-value store. The audit mode is "off", "control" or "all". The caller "nobody" is one that has not
// authenticated.

import { assertEquals, assertStringIncludes } from "@std/assert";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { type AuditedCall, type AuditMode, AuditTrail } from "./audit.ts";
import { summarizeRequest } from "./audit_summary.ts";
import { configureLogging } from "../observe/logging.ts";

/** Compares a whole text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const CALL: AuditedCall = {
  kind: "control",
  caller: "token token_file",
  from: "10.0.0.9",
  call: "POST /v1/switchover",
  request: '{"target":2}',
  outcome: "done",
  tookMs: 12.34567,
  requestId: "c0ffee",
};

// How each call differs from `CALL`. `linesOf()` takes an audit mode and such calls, and returns what is logged.
const CLUSTER_CHANGE = {};
const KEY_CHANGE = { kind: "data" } as const;
const DENIED = { caller: "nobody", outcome: "forbidden" } as const;

Deno.test("a mutating call is logged as one line with its caller, address, route and outcome", async (t) => {
  const lines = await linesOf("control", CLUSTER_CHANGE);

  assertEquals(lines.length, 1);
  assertStringIncludes(lines.join(), 'caller="token token_file" from=10.0.0.9 call="POST /v1/switchover"');
  assertStringIncludes(lines.join(), "outcome=done");
  await assertWording(t, lines);
});

Deno.test("audit = control logs a change of the cluster", async () => {
  const lines = await linesOf("control", CLUSTER_CHANGE);

  assertEquals(lines.length, 1);
});

Deno.test("audit = control does not log a change of a key, whether it succeeds or fails", async () => {
  const lines = await linesOf("control", KEY_CHANGE, { ...KEY_CHANGE, outcome: "no_quorum" });

  assertEquals(lines, []);
});

Deno.test("audit = control logs a change of a key that was denied", async () => {
  const lines = await linesOf("control", { ...KEY_CHANGE, ...DENIED });

  assertEquals(lines.length, 1);
});

Deno.test("audit = all logs a change of a key", async () => {
  const lines = await linesOf("all", KEY_CHANGE);

  assertEquals(lines.length, 1);
});

Deno.test("audit = off logs nothing, not even a denial", async () => {
  const lines = await linesOf("off", CLUSTER_CHANGE, DENIED);

  assertEquals(lines, []);
});

/** How many unauthenticated calls are logged in a second. */
const ANONYMOUS_PER_SECOND = 10;
const ANONYMOUS_CALL = { ...DENIED, call: `PUT /v1/kv/${"x".repeat(10_000)}` };
const FLOOD = Array.from({ length: 100 }, () => ANONYMOUS_CALL);

Deno.test("a flood of unauthenticated calls is throttled without hiding an authenticated one", async () => {
  const lines = await linesOf("control", ...FLOOD, CLUSTER_CHANGE);

  assertEquals(lines.length, ANONYMOUS_PER_SECOND + 1);
  assertStringIncludes(lines.at(-1) ?? "", "/v1/switchover");
});

Deno.test("the first line of the next second counts the calls that were throttled", async () => {
  const oneSecondLater = { ...ANONYMOUS_CALL, tookMs: 1000 };

  const lines = await linesOf("control", ...FLOOD, CLUSTER_CHANGE, oneSecondLater);

  const [_authenticated, ...nextSecond] = lines.slice(ANONYMOUS_PER_SECOND);
  assertEquals(nextSecond.length, 1);
  assertStringIncludes(nextSecond.join(), `suppressed=${FLOOD.length - ANONYMOUS_PER_SECOND}`);
});

Deno.test("the long path of an unauthenticated call is cut", async () => {
  const lines = await linesOf("control", ...FLOOD, { ...ANONYMOUS_CALL, tookMs: 1000 });

  // The call is cut from over 10,000 characters to 200. The other fields take less than 300.
  assertEquals(lines.filter((line) => line.length > 500), []);
});

Deno.test("summarizeRequest() returns null for a body without JSON fields", () => {
  for (const body of ["", "{}", "no JSON"]) assertEquals(summarizeRequest(body), null, body);
});

Deno.test("summarizeRequest() shows the value of a harmless field", () => {
  assertEquals(summarizeRequest('{"mode":"strict"}'), "mode=strict");
});

Deno.test("summarizeRequest() shows only the name of a field that may hold a secret", () => {
  assertEquals(summarizeRequest('{"value":"secret","if_revision":3}'), "value if_revision=3");
  assertEquals(summarizeRequest('{"sql":"alter role a password \'x\'"}'), "sql");
});

Deno.test("summarizeRequest() shows only the keys of an object", () => {
  const body = '{"parameters":{"jit":null,"primary_conninfo":"password=x"}}';

  assertEquals(summarizeRequest(body), "parameters=(jit,primary_conninfo)");
});

Deno.test("summarizeRequest() shows only the length of an array", () => {
  assertEquals(summarizeRequest('{"success":[1,2]}'), "success[2]");
});

Deno.test("summarizeRequest() accepts a request that is already parsed", () => {
  assertEquals(summarizeRequest({ key: "a", value: "b", node_id: 3 }), "key value node_id=3");
});

Deno.test("summarizeRequest() cuts a value after 100 characters", () => {
  assertEquals(summarizeRequest(`{"mode":"${"x".repeat(1000)}"}`), `mode=${"x".repeat(100)}`);
});

/**
 * Records `calls` in an `AuditTrail`, and returns the log's lines without their timestamps. The clock advances only by
 * the `tookMs` that a call sets itself.
 */
async function linesOf(mode: AuditMode, ...calls: Partial<AuditedCall>[]): Promise<string[]> {
  const written: Uint8Array[] = [];
  const logging = configureLogging({
    // The level must not matter: a caller with the permission to operate can change it.
    level: "error",
    format: "text",
    node: { id: 1, name: "node1" },
    output: {
      write: (bytes: Uint8Array) => {
        written.push(bytes.slice());
        return Promise.resolve(bytes.length);
      },
      writeSync: (bytes: Uint8Array) => bytes.length,
    },
  });

  let nowMs = 0;
  const audit = new AuditTrail(mode, () => nowMs);
  for (const call of calls) {
    nowMs += call.tookMs ?? 0;
    audit.record({ ...CALL, ...call });
  }
  await logging.dispose();

  const text = written.map((chunk) => new TextDecoder().decode(chunk)).join("");
  return text.split("\n").filter((line) => line !== "").map((line) =>
    line.slice(line.indexOf(" ") + 1).replace(/ +/g, " ")
  );
}
