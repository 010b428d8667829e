// sanitizeLogFields() turns the fields of a log event into values that are JSON, bounded in size and free of secrets.
import { assert, assertEquals, assertNotMatch, assertStringIncludes } from "@std/assert";
import { type LogValue, MAX_LOG_TEXT_CHARS, MAX_LOG_VALUES, sanitizeLogFields } from "./redact.ts";

type Options = Parameters<typeof sanitizeLogFields>[1];

const ERRORS_AS_OBJECTS: Options = { errors: "object", stacks: false };
const ERRORS_AS_TEXT: Options = { errors: "text", stacks: false };
/** How many levels of nested values, or of an error's causes, are shown. */
const MAX_DEPTH = 5;

/** Sanitizes a single field. */
function sanitize(value: unknown, options = ERRORS_AS_OBJECTS): LogValue | undefined {
  return Object.fromEntries(sanitizeLogFields({ value }, options))["value"];
}

function createCircularError(): Error {
  const error = new Error("Round");
  error.cause = error;
  return error;
}

Deno.test("sanitizeLogFields() keeps the primitives that JSON has", () => {
  assertEquals(sanitize(1.5), 1.5);
  assertEquals(sanitize(null), null);
  assertEquals(sanitize(true), true);
});

Deno.test("sanitizeLogFields() gives an undefined field no value", () => {
  assertEquals(sanitize(undefined), undefined);
});

Deno.test("sanitizeLogFields() writes values that JSON lacks as text", () => {
  assertEquals(sanitize(NaN), "NaN");
  assertEquals(sanitize(10n), "10");
  assertEquals(sanitize(Symbol("s")), "Symbol(s)");
  assertEquals(sanitize(() => 1), "[function]");
  assertEquals(sanitize(new Uint8Array(3)), "[3 bytes]");
  assertEquals(sanitize(new Date(0)), "1970-01-01T00:00:00.000Z");
  assertEquals(sanitize(new Date(NaN)), "null");
  assertEquals(sanitize(new URL("http://a/")), "http://a/");
  assertEquals(sanitize([undefined]), ["undefined"]);
});

Deno.test("sanitizeLogFields() converts collections to their JSON counterparts", () => {
  assertEquals(sanitize(new Map([[1, { b: 2 }]])), { 1: { b: 2 } });
  assertEquals(sanitize(new Set([1, [2]])), [1, [2]]);
});

Deno.test("sanitizeLogFields() marks a circular reference", () => {
  const circular: Record<string, unknown> = {};
  circular["self"] = circular;

  assertEquals(sanitize(circular), { self: "[circular]" });
});

Deno.test("sanitizeLogFields() shows the same object twice if there is no cycle", () => {
  const shared = { a: 1 };

  assertEquals(sanitize([shared, shared]), [shared, shared]);
});

Deno.test("sanitizeLogFields() marks an object whose getter throws", () => {
  const hostile = {
    get bad(): never {
      throw new Error("No");
    },
  };

  assertEquals(sanitize({ ok: 1, hostile }), { ok: 1, hostile: "[unreadable]" });
});

Deno.test("sanitizeLogFields() treats __proto__ as an ordinary key", () => {
  const value = JSON.parse('{"__proto__":1}');

  assertEquals(sanitize(value), value);
});

Deno.test("sanitizeLogFields() cuts off values below the fifth level", () => {
  assertEquals(sanitize([[[[[[1]]]]]]), [[[[["[deep]"]]]]]);
});

Deno.test("sanitizeLogFields() redacts secrets at every depth", () => {
  const secret = "hunter2";
  const fields = {
    token: secret,
    list: [{ userPassword: { inner: secret } }],
    map: new Map([["secret", secret]]),
    url: new URL(`http://joe:${secret}@a/`),
    error: new Error(`password=${secret}`, { cause: { api_token: secret } }),
  };

  const sanitized = Object.fromEntries(sanitizeLogFields(fields, ERRORS_AS_OBJECTS));

  assertNotMatch(JSON.stringify(sanitized), /hunter2/);
  assertEquals(sanitized["token"], "[redacted]");
});

Deno.test("sanitizeLogFields() includes the cause of an error in both formats", () => {
  const error = new TypeError("Outer", { cause: new Error("Inner") });

  assertEquals(sanitize(error), { name: "TypeError", message: "Outer", cause: { name: "Error", message: "Inner" } });
  assertEquals(sanitizeLogFields({ error }, ERRORS_AS_TEXT), [["error", "TypeError: Outer; caused by Error: Inner"]]);
});

Deno.test("sanitizeLogFields() includes the stack of an error on request", () => {
  const text = sanitize(new TypeError("Outer", { cause: new Error("Inner") }), { errors: "text", stacks: true });

  assertStringIncludes(String(text), "log_values_test.ts");
});

Deno.test("sanitizeLogFields() marks an error object that is its own cause", () => {
  assertEquals(sanitize(createCircularError()), { name: "Error", message: "Round", cause: "[circular]" });
});

Deno.test("sanitizeLogFields() follows the causes in an error text only to the maximum depth", () => {
  const text = sanitize(createCircularError(), ERRORS_AS_TEXT);

  assertEquals(String(text).match(/Round/g)?.length, MAX_DEPTH);
});

Deno.test("sanitizeLogFields() truncates a long list", () => {
  const list = sanitize(Array.from({ length: 10 * MAX_LOG_VALUES }, (_, i) => i));

  assert(Array.isArray(list));
  assertEquals(list.length, MAX_LOG_VALUES);
  assertEquals(list.at(-1), "[cut]");
});

Deno.test("sanitizeLogFields() truncates a long text", () => {
  const text = sanitize("x".repeat(MAX_LOG_TEXT_CHARS + 5));

  assertEquals(text, `${"x".repeat(MAX_LOG_TEXT_CHARS)} (5 more)`);
});

Deno.test("sanitizeLogFields() limits the number of fields", () => {
  const fields = Object.fromEntries(Array.from({ length: 10 * MAX_LOG_VALUES }, (_, i) => [i, i]));

  const sanitized = sanitizeLogFields(fields, ERRORS_AS_OBJECTS);

  // One more field marks the cut.
  assertEquals(sanitized.length, MAX_LOG_VALUES + 1);
});
