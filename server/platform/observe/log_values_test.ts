import { assert, assertEquals } from "@std/assert";
import { type LogValue, MAX_LOG_TEXT_CHARS, MAX_LOG_VALUES, sanitizeLogFields } from "./redact.ts";

const OBJECTS = { errors: "object", stacks: false } as const;
const TEXTS = { errors: "text", stacks: false } as const;

function sanitize(value: unknown): LogValue | undefined {
  return Object.fromEntries(sanitizeLogFields({ value }, OBJECTS))["value"];
}

Deno.test("sanitizeLogFields() makes every kind of value writable as JSON", () => {
  const circular: Record<string, unknown> = {};
  circular["self"] = circular;
  const hostile = {
    get bad(): never {
      throw new Error("No");
    },
  };
  const table: readonly (readonly [unknown, LogValue | undefined])[] = [
    [1.5, 1.5],
    [NaN, "NaN"],
    [10n, "10"],
    [null, null],
    [undefined, undefined],
    [true, true],
    [Symbol("s"), "Symbol(s)"],
    [() => 1, "[function]"],
    [new Uint8Array(3), "[3 bytes]"],
    [new Date(0), "1970-01-01T00:00:00.000Z"],
    [new Date(NaN), "null"],
    [new URL("http://a/"), "http://a/"],
    [new Map<unknown, unknown>([[1, { b: 2 }]]), { 1: { b: 2 } }],
    [new Set([1, [2]]), [1, [2]]],
    [[undefined], ["undefined"]],
    [circular, { self: "[circular]" }],
    [{ ok: 1, hostile }, { ok: 1, hostile: "[unreadable]" }],
    [JSON.parse('{"__proto__":1}'), JSON.parse('{"__proto__":1}')],
    [[[[[[[1]]]]]], [[[[["[deep]"]]]]]],
  ];

  for (const [value, expected] of table) {
    assertEquals(sanitize(value), expected, String(typeof value));
  }
});

Deno.test("sanitizeLogFields() shows the same object twice if there is no cycle", () => {
  const shared = { a: 1 };
  assertEquals(sanitize([shared, shared]), [shared, shared]);
});

Deno.test("sanitizeLogFields() redacts fields with secret names at every depth", () => {
  const secret = "hunter2";
  const fields = sanitizeLogFields({
    token: secret,
    list: [{ userPassword: { inner: secret } }],
    map: new Map([["secret", secret]]),
    url: new URL(`http://joe:${secret}@a/`),
    error: new Error(`password=${secret}`, { cause: { api_token: secret } }),
  }, OBJECTS);

  assertEquals(JSON.stringify(fields).includes(secret), false);
  assertEquals(Object.fromEntries(fields)["token"], "[redacted]");
});

Deno.test("sanitizeLogFields() includes the causes of errors", () => {
  const error = new TypeError("Outer", { cause: new Error("Inner") });
  assertEquals(sanitize(error), { name: "TypeError", message: "Outer", cause: { name: "Error", message: "Inner" } });
  assertEquals(sanitizeLogFields({ error }, TEXTS), [["error", "TypeError: Outer; caused by Error: Inner"]]);

  const [[, text] = []] = sanitizeLogFields({ error }, { ...TEXTS, stacks: true });
  assert(String(text).includes("log_values_test.ts"), String(text));
});

Deno.test("sanitizeLogFields() terminates on an error that is its own cause", () => {
  const error = new Error("Round");
  error.cause = error;
  assertEquals(sanitize(error), { name: "Error", message: "Round", cause: "[circular]" });

  const [[, text] = []] = sanitizeLogFields({ error }, TEXTS);
  const repetitions = String(text).split("Round").length - 1;
  assertEquals(repetitions, 5, "the text follows causes to a fixed depth");
});

Deno.test("sanitizeLogFields() truncates long lists, long texts and large numbers of fields", () => {
  const list = sanitize(Array.from({ length: 10 * MAX_LOG_VALUES }, (_, i) => i));
  assert(Array.isArray(list));
  assertEquals(list.length, MAX_LOG_VALUES);
  assertEquals(list.at(-1), "[cut]");
  assertEquals(sanitize("x".repeat(MAX_LOG_TEXT_CHARS + 5)), `${"x".repeat(MAX_LOG_TEXT_CHARS)} (5 more)`);

  const wide = Object.fromEntries(Array.from({ length: 999 }, (_, i) => [i, i]));
  const shown = sanitizeLogFields(wide, OBJECTS);
  assertEquals(shown.length, MAX_LOG_VALUES + 1);
});
