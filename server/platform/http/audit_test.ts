import { assertEquals } from "@std/assert";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { type AuditedCall, type AuditMode, AuditTrail } from "./audit.ts";
import { summarizeRequest } from "./audit_summary.ts";
import { configureLogging } from "../observe/logging.ts";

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

/** Records `calls`, each after its `tookMs`, and returns the log's lines without their timestamps. */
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

Deno.test("a mutating call is logged as one line with its caller, address, route and outcome", async (t) => {
  await assertWording(t, await linesOf("control", {}));
});

const DATA = { kind: "data" } as const;
const DENIED = { caller: "nobody", outcome: "forbidden" } as const;

const CASES: [mode: AuditMode, what: string, call: Partial<AuditedCall>, lineCount: number][] = [
  ["control", "a change of the cluster", {}, 1],
  ["control", "a change of a key", DATA, 0],
  ["control", "a change of a key that was denied", { ...DATA, ...DENIED }, 1],
  ["control", "a change of a key that failed", { ...DATA, outcome: "no_quorum" }, 0],
  ["all", "a change of a key", DATA, 1],
  ["off", "a change of the cluster", {}, 0],
  ["off", "a change that was denied", DENIED, 0],
];

for (const [mode, what, call, count] of CASES) {
  Deno.test(`audit = ${mode} ${count > 0 ? "logs" : "does not log"} ${what}`, async () => {
    assertEquals((await linesOf(mode, call)).length, count);
  });
}

const SUMMARIES: [request: unknown, summary: string | null][] = [
  ["", null],
  ["{}", null],
  ["no JSON", null],
  ['{"mode":"strict"}', "mode=strict"],
  ['{"value":"secret","if_revision":3}', "value if_revision=3"],
  ['{"sql":"alter role a password \'x\'"}', "sql"],
  ['{"parameters":{"jit":null,"primary_conninfo":"password=x"}}', "parameters=(jit,primary_conninfo)"],
  ['{"success":[1,2]}', "success[2]"],
  [{ key: "a", value: "b", node_id: 3 }, "key value node_id=3"],
  [`{"mode":"${"x".repeat(1000)}"}`, `mode=${"x".repeat(100)}`],
];

for (const [request, expected] of SUMMARIES) {
  const shown = JSON.stringify(request).slice(0, 60);
  Deno.test(`summarizeRequest() keeps only the harmless parts of ${shown}`, () => {
    assertEquals(summarizeRequest(request), expected);
  });
}

Deno.test("a flood of unauthenticated calls is throttled without hiding authenticated ones", async () => {
  const call = { ...DENIED, call: `PUT /v1/kv/${"x".repeat(10_000)}` };
  const flood = Array.from({ length: 100 }, () => call);
  const authenticated = {};
  const oneSecondLater = { ...call, tookMs: 1000 };

  const lines = await linesOf("control", ...flood, authenticated, oneSecondLater);

  // Ten calls of the flood are logged. The first line of the next second counts the other 90.
  const [authenticatedLine, laterLine] = lines.slice(10);
  assertEquals(lines.length, 12);
  assertEquals(lines.filter((line) => line.length > 500), []);
  assertEquals(authenticatedLine?.includes("/v1/switchover"), true);
  assertEquals(laterLine?.includes("suppressed=90"), true);
});
