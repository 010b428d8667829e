// Tests the process-wide log. `logger(category)` writes events, each with a stable code such as "some_event", a message
// and fields. Only debug events have no code.
import { assert, assertEquals, assertNotMatch, assertStringIncludes, assertThrows } from "@std/assert";
import { join } from "node:path";
import { logger } from "./logger.ts";
import { configureLogging, type Logging, type LoggingOptions } from "./logging.ts";
import type { LogDestination } from "./line_writer.ts";

interface TextOutput extends LogDestination {
  text(): string;
}

function textOutput(): TextOutput {
  const decoder = new TextDecoder();
  let text = "";
  const write = (bytes: Uint8Array): number => {
    text += decoder.decode(bytes, { stream: true });
    return bytes.length;
  };
  return { write: (bytes) => Promise.resolve(write(bytes)), writeSync: write, text: () => text };
}

/** Configures logging (by default as text, from the level info, for node1), runs `act`, and returns its lines. */
async function linesOf(options: Partial<LoggingOptions>, act: (logging: Logging) => void): Promise<string[]> {
  const output = textOutput();
  const logging = configureLogging({
    level: "info",
    format: "text",
    node: { id: 1, name: "node1" },
    output,
    ...options,
  });
  try {
    act(logging);
  } finally {
    await logging.dispose();
  }
  const lines = output.text().split("\n");
  assertEquals(lines.pop(), "", "the output ends with a newline");
  return lines;
}

/** The line without its time. */
function untimed(line: string | undefined): string {
  const match = /^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z (.*)$/s.exec(line ?? "");
  assert(match !== null, line);
  return match[1] ?? "";
}

Deno.test("a line of text has level, node, category, message and fields", async () => {
  const lines = await linesOf({ format: "text", node: { id: 1, name: "node1" } }, () => {
    const log = logger(["raft", "peers"]);
    log.info("some_event", "A peer has connected", { peer: 2, term: 3, address: "127.0.0.1:7402" });
    log.warning("some_event", "Slow", { reason: "a b", none: undefined, list: [1, "x"] });
  });
  assertEquals(lines.map(untimed), [
    "INFO    node1 raft.peers: A peer has connected code=some_event peer=2 term=3 address=127.0.0.1:7402",
    'WARNING node1 raft.peers: Slow code=some_event reason="a b" list=[1,"x"]',
  ]);
});

/** Like {@linkcode linesOf}, for an `act` that must write exactly one line. */
async function lineOf(options: Partial<LoggingOptions>, act: () => void): Promise<string> {
  const [line, ...others] = await linesOf(options, act);
  assert(line !== undefined);
  assertEquals(others, []);
  return line;
}

Deno.test("a line of JSON has time, level, node, category, message and fields", async () => {
  const line = await lineOf({ format: "json", node: { id: 1, name: "node1" } }, () => {
    logger("raft").error("some_event", "Failed", { term: 3, peer: 2 });
  });

  const { time, ...rest } = JSON.parse(line);
  assertEquals(time, new Date(time).toISOString());
  assertEquals(rest, {
    level: "error",
    node: 1,
    node_name: "node1",
    category: "raft",
    message: "Failed",
    code: "some_event",
    term: 3,
    peer: 2,
  });
});

Deno.test("a line of JSON renames fields that collide with its own", async () => {
  const line = await lineOf({ format: "json", node: { id: 1, name: "node1" } }, () => {
    logger("raft").error("some_event", "Failed", { level: "high", node: 9 });
  });

  const event = JSON.parse(line);
  assertEquals(event.level, "error");
  assertEquals(event.level_, "high");
  assertEquals(event.node, 1);
  assertEquals(event.node_, 9);
});

Deno.test("a line of JSON shows an error as an object with its stack", async () => {
  const line = await lineOf({ format: "json" }, () => {
    logger("raft").error("some_event", "Failed", { error: new TypeError("No") });
  });

  const { error } = JSON.parse(line);
  assertEquals(error.name, "TypeError");
  assertEquals(error.message, "No");
  assertStringIncludes(error.stack, "logging_test.ts");
});

Deno.test("events below the level are not written", async () => {
  const lines = await linesOf({ level: "warning" }, () => {
    const log = logger("raft");
    log.debug("No");
    log.info("some_event", "No");
    log.warning("some_event", "Yes");
    log.error("some_event", "Yes");
    log.fatal("some_event", "Yes");
  });
  assertEquals(lines.map((line) => untimed(line).split(" ")[0]), ["WARNING", "ERROR", "FATAL"]);
});

Deno.test("recent() returns the latest events as text", async () => {
  await linesOf({ level: "debug" }, (logging) => {
    logger("a").log("info", "some_event", "One", { term: 3 });
    logger("a").debug("Two");
    assertEquals(logging.recent().map(({ message }) => message), ["One code=some_event term=3", "Two"]);
  });
});

/** Line breaks, terminal escapes, invisible characters and a lone surrogate. */
const HOSTILE = "a\nb\r\u001b[2J\u009b\u202e\u2028\u0000\u{e0001}\ud800c";

/** Control, format and line separator characters, and lone surrogates. */
const UNPRINTABLE = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}\p{Cs}]/u;

/** Logs an event that has {@linkcode HOSTILE} in every position. */
function logHostileEvent(): void {
  logger(["raft", HOSTILE]).fatal("some_event", HOSTILE, {
    value: HOSTILE,
    [HOSTILE]: { [HOSTILE]: [HOSTILE] },
    error: new Error(HOSTILE),
  });
}

Deno.test("a line of JSON escapes unprintable characters without losing them", async () => {
  const line = await lineOf({ format: "json" }, logHostileEvent);

  const { message, value } = JSON.parse(line);
  assertEquals(message, HOSTILE);
  assertEquals(value, HOSTILE);
});

for (const format of ["text", "json"] as const) {
  Deno.test(`an event stays on one printable line of ${format}, whatever characters it contains`, async () => {
    const line = await lineOf({ format, node: { id: 1, name: `n${HOSTILE}` } }, logHostileEvent);

    assertNotMatch(line, UNPRINTABLE);
  });

  Deno.test(`no secret is written as ${format}`, async () => {
    const hidden = "hunter2hunter2hunter2";
    const line = await lineOf({ format }, () => {
      const log = logger("api");
      log.error("some_event", `Refused: password=${hidden}`, {
        authorization: `Bearer ${hidden}`,
        secret: hidden,
        api_token: { value: hidden },
        request: { headers: new Map([["Cookie", hidden]]), token: [hidden] },
        error: new Error(`postgres://joe:${hidden}@db`, { cause: { password: hidden } }),
      });
    });

    assertNotMatch(line, /hunter2/);
    assertStringIncludes(line, "[redacted]");
  });
}

Deno.test("braces in a message are not placeholders", async () => {
  const lines = await linesOf({}, () => {
    logger("api").info("some_event", 'Got {"a": {term}} and {}', { term: 3 });
  });
  assertEquals(lines.map(untimed), ['INFO    node1 api: Got {"a": {term}} and {} code=some_event term=3']);
});

Deno.test("configureLogging() throws while logging is configured", async () => {
  const configureAgain = () => configureLogging({ level: "info", format: "text", node: { id: 1, name: "n" } });

  const lines = await linesOf({}, () => {
    logger("a").info("some_event", "One");
    assertThrows(configureAgain, Error, "configured already");
  });

  assertEquals(lines.length, 1);
});

Deno.test("configureLogging() works again after dispose()", async () => {
  await linesOf({}, () => logger("a").info("some_event", "One"));

  const lines = await linesOf({}, () => logger("a").info("some_event", "Two"));

  assertEquals(lines.length, 1);
});

Deno.test("events are discarded after logging has been disposed of", async () => {
  const output = textOutput();
  const logging = configureLogging({ level: "info", format: "text", node: { id: 1, name: "node1" }, output });
  const log = logger("late");
  log.info("some_event", "In time");
  await logging.dispose();

  log.info("some_event", "Too late");

  assertEquals(untimed(output.text()), "INFO    node1 late: In time code=some_event\n");
});

/** Logs 2,000 lines of JSON, numbered in their field `line`, and then ends as its argument says. */
const EXIT_SCRIPT = join(import.meta.dirname ?? ".", "../../../tests/kits/server/observe/exit_script.ts");
const ENDINGS = [
  { name: "calls Deno.exit(7)", argument: "exit", exitCode: 7 },
  { name: "disposes of its logging", argument: "dispose", exitCode: 0 },
  { name: "runs to its end", argument: "end", exitCode: 0 },
];

for (const { name, argument, exitCode } of ENDINGS) {
  Deno.test(`all lines are written in order if the process ${name}`, async () => {
    const args = ["run", "-A", "--no-check", "--quiet", EXIT_SCRIPT, argument];

    const { code, stderr } = await new Deno.Command(Deno.execPath(), { args }).output();

    const lines = new TextDecoder().decode(stderr).trimEnd().split("\n");
    assertEquals(code, exitCode);
    assertEquals(lines.map((line) => JSON.parse(line).line), Array.from({ length: 2000 }, (_, i) => i));
  });
}
