// Parses command lines against pgraft's real tree of commands. A group, such as `ctl kv`, only holds subcommands. Some
// commands, such as `ctl failover`, both run alone and have subcommands.

import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { wordingOf } from "../../tests/wording/mod.ts";
import { buildCommandTree } from "../commands.ts";
import { parseCommandLine, type ParsedCommandLine } from "./parse.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const ROOT = buildCommandTree();
/** The path of the program itself, at the root of the tree. */
const PROGRAM = "";

/** Parses a line, or the words of one. */
function parse(line: string | string[], env = {}): ParsedCommandLine {
  return parseCommandLine(ROOT, typeof line === "string" ? line.split(" ") : line, env);
}

/** Returns what a line asks for, and of which command. */
function intentOf(line: string | string[]): { kind: string; command: string } {
  const { kind, node } = parse(line);
  return { kind, command: node.definition.path };
}

/** Parses a line that must run a command. */
function parseRun(line: string | string[], env = {}): Extract<ParsedCommandLine, { kind: "run" }> {
  const result = parse(line, env);
  assert(result.kind === "run", `"${line}" is parsed as ${result.kind}`);
  return result;
}

/** Returns the command that a line runs, with its arguments. */
function callOf(line: string | string[]): { command: string; args: unknown } {
  const { node, args } = parseRun(line);
  return { command: node.definition.path, args };
}

// Commands and arguments

Deno.test("parseCommandLine() selects the group if no command follows", () => {
  assertEquals(intentOf([]), { kind: "group", command: PROGRAM });
  assertEquals(intentOf("ctl kv"), { kind: "group", command: "ctl kv" });
});

Deno.test("parseCommandLine() selects the help of the command that precedes --help or -h", () => {
  assertEquals(intentOf("-h"), { kind: "help", command: PROGRAM });
  assertEquals(intentOf("ctl kv --help"), { kind: "help", command: "ctl kv" });
  assertEquals(intentOf("ctl kv put --help"), { kind: "help", command: "ctl kv put" });
  assertEquals(intentOf("serve --node-id 1 -h"), { kind: "help", command: "serve" });
});

Deno.test("parseCommandLine() recognizes --version and -V", () => {
  assertEquals(parse("--version").kind, "version");
  assertEquals(parse("-V").kind, "version");
});

Deno.test("parseCommandLine() names the arguments of a command", () => {
  assertEquals(callOf("ctl kv put k v"), { command: "ctl kv put", args: { key: "k", value: "v" } });
});

Deno.test("parseCommandLine() resolves an alias", () => {
  assertEquals(callOf("ctl kv set k v"), { command: "ctl kv put", args: { key: "k", value: "v" } });
  assertEquals(callOf("ctl node ls"), { command: "ctl node list", args: { node: null } });
  assertEquals(callOf("ctl show nodes"), { command: "ctl node list", args: { node: null } });
});

Deno.test("parseCommandLine() accepts a shared option before a subcommand", () => {
  assertEquals(callOf("ctl -j kv get k"), { command: "ctl kv get", args: { key: "k" } });
  assertEquals(callOf("ctl failover -t 5 pause"), { command: "ctl failover pause", args: {} });
});

Deno.test("parseCommandLine() takes no word after -- for an option", () => {
  assertEquals(parseRun("ctl kv put -- -k --json").args, { key: "-k", value: "--json" });
});

Deno.test("parseCommandLine() takes no word after -- for a subcommand", () => {
  assertEquals(callOf("ctl sql -- query -l"), { command: "ctl sql", args: { rest: ["query", "-l"] } });
});

Deno.test("parseCommandLine() takes a lone hyphen for an argument", () => {
  assertEquals(parseRun("ctl kv put k -").args, { key: "k", value: "-" });
});

Deno.test('parseCommandLine() takes "true" after a flag for an argument', () => {
  assertEquals(parseRun("ctl kv put k --json true").args, { key: "k", value: "true" });
});

Deno.test("parseCommandLine() leaves numbers as they are written", () => {
  assertEquals(parseRun("ctl kv put 007 1e3").args, { key: "007", value: "1e3" });
});

Deno.test("parseCommandLine() accepts an empty argument", () => {
  assertEquals(parseRun(["ctl", "kv", "put", "k", ""]).args, { key: "k", value: "" });
});

Deno.test("parseCommandLine() passes unknown options on to a command that parses its own", () => {
  assertEquals(callOf("serve --node-id 1 --check"), { command: "serve", args: { settings: ["--node-id", "1"] } });
});

Deno.test("parseCommandLine() accepts every help example that has no shell syntax", () => {
  const examples = ROOT.list().flatMap(({ definition }) => Object.keys(definition.examples));
  const shellSyntax = /[|$'<>~]/;

  for (const example of examples.filter((line) => !shellSyntax.test(line))) {
    const [program, ...args] = example.split(" ");
    assertEquals(program, "pgraft");
    assertEquals(parse(args).kind, "run", example);
  }
});

// Usage errors. `command` is the one that was reached, whose help the error points to.

const USAGE_ERRORS = [
  { name: "suggests a similar command", line: "clt", command: PROGRAM, message: "did you mean ctl" },
  {
    name: "suggests nothing if no command is similar",
    line: "zzzzzzzz",
    command: PROGRAM,
    message: 'Unknown command "zzzzzzzz"',
  },
  { name: "suggests a similar subcommand", line: "ctl node lits", command: "ctl node", message: "did you mean list" },
  {
    name: "suggests a subcommand of a runnable command",
    line: "ctl health docter",
    command: "ctl health",
    message: "did you mean doctor",
  },
  {
    name: "does not mistake a property of Object.prototype for a command",
    line: "constructor",
    command: PROGRAM,
    message: 'Unknown command "constructor"',
  },
  {
    name: "rejects a subcommand after an argument",
    line: "ctl failover 2 status",
    command: "ctl failover",
    message: 'Unexpected argument "status"',
  },
  {
    name: "rejects a subcommand after a named argument",
    line: "ctl restart --node 2 cancel",
    command: "ctl restart",
    message: 'Unexpected argument "cancel"',
  },

  { name: "asks for a missing argument", line: "ctl kv get", command: "ctl kv get", message: "KEY is missing" },
  {
    name: "rejects one argument too many",
    line: "ctl kv get a b",
    command: "ctl kv get",
    message: 'Unexpected argument "b"',
  },
  {
    name: "rejects an invalid argument",
    line: "ctl node remove 0",
    command: "ctl node remove",
    message: 'Invalid value "0" for NODE',
  },

  {
    name: "suggests a similar option",
    line: "ctl status --jsn",
    command: "ctl status",
    message: "did you mean --json",
  },
  {
    name: "rejects an unknown letter among combined short options",
    line: "ctl status -jZ",
    command: "ctl status",
    message: "Unknown option -Z",
  },
  {
    name: "asks for a required option",
    line: "ctl token create a",
    command: "ctl token create",
    message: "--permission is missing",
  },
  {
    name: "rejects an option before its command",
    line: "--json ctl",
    command: PROGRAM,
    message: "Unknown option --json",
  },
  {
    name: "rejects an option of the parent",
    line: "ctl restart --all cancel",
    command: "ctl restart cancel",
    message: "Unknown option --all",
  },
  {
    name: "rejects an option that is given twice",
    line: "ctl status -t1 -t2",
    command: "ctl status",
    message: "more than once",
  },

  {
    name: "rejects a value for a flag",
    line: "ctl status --json=no",
    command: "ctl status",
    message: "--json does not accept a value",
  },
  {
    name: "asks for a missing value",
    line: "ctl status --timeout",
    command: "ctl status",
    message: "--timeout requires a value",
  },
  {
    name: "does not take an option for a value",
    line: "ctl status --timeout --json",
    command: "ctl status",
    message: "--timeout requires a value",
  },
  {
    name: "takes only a number for the optional value of -w",
    line: "ctl status -w x",
    command: "ctl status",
    message: 'Unexpected argument "x"',
  },
];

for (const { name, line, command, message } of USAGE_ERRORS) {
  Deno.test(`parseCommandLine() ${name}`, async (t) => {
    const result = parse(line);

    assert(result.kind === "usage_error", result.kind);
    assertEquals(result.node.definition.path, command);
    assertStringIncludes(result.message, message);
    await assertWording(t, result.message);
  });
}

// Options, with `ctl status` as the example. Times are parsed to milliseconds.

function optionsOf(line: string | string[], env = {}): Readonly<Record<string, unknown>> {
  return parseRun(line, env).options;
}

/** The parsed form of an address of --api that is not a URL. */
function address(hostPort: string): object {
  return { hostPort, scheme: null };
}

Deno.test("parseCommandLine() gives each absent option its default", () => {
  const { timeout, json, watch } = optionsOf("ctl status");

  assertEquals(timeout, 10_000);
  assertEquals(json, false);
  assertEquals(watch, null);
});

Deno.test("parseCommandLine() reads a time in seconds, unless it has a unit", () => {
  assertEquals(optionsOf("ctl status --timeout 3")["timeout"], 3000);
  assertEquals(optionsOf("ctl status --timeout=500ms")["timeout"], 500);
});

Deno.test("parseCommandLine() reads a value that is attached to a short option", () => {
  assertEquals(optionsOf("ctl status -t5")["timeout"], 5000);
  assertEquals(optionsOf("ctl status -t=5")["timeout"], 5000);
});

Deno.test("parseCommandLine() reads combined short options", () => {
  const { json, quiet, timeout } = optionsOf("ctl status -jqt5");

  assertEquals(json, true);
  assertEquals(quiet, true);
  assertEquals(timeout, 5000);
});

Deno.test("parseCommandLine() gives --watch an interval of 2 s if no value follows", () => {
  assertEquals(optionsOf("ctl status --watch")["watch"], 2000);
  assertEquals(optionsOf("ctl status -w -j")["watch"], 2000);
});

Deno.test("parseCommandLine() reads the optional value of --watch", () => {
  assertEquals(optionsOf("ctl status --watch 5")["watch"], 5000);
  assertEquals(optionsOf("ctl status -w0.5")["watch"], 500);
});

Deno.test("parseCommandLine() reads an address, whose default port is 8008", () => {
  assertEquals(optionsOf("ctl status --api h:1")["api"], [address("h:1")]);
  assertEquals(optionsOf("ctl status --api h")["api"], [address("h:8008")]);
});

Deno.test("parseCommandLine() reads a URL as an address", () => {
  assertEquals(optionsOf("ctl status --api https://[::1]:1/")["api"], [{ hostPort: "[::1]:1", scheme: "https" }]);
});

Deno.test("parseCommandLine() collects addresses from lists and repeated options", () => {
  const { api } = optionsOf(["ctl", "status", "--api", "a:1, b:2", "--api=c:3"]);

  assertEquals(api, [address("a:1"), address("b:2"), address("c:3")]);
});

Deno.test("parseCommandLine() takes an absent option from its environment variable", () => {
  assertEquals(optionsOf("ctl status", { PGRAFT_API: "env:1" })["api"], [address("env:1")]);
});

Deno.test("parseCommandLine() prefers an option to its environment variable", () => {
  assertEquals(optionsOf("ctl status --api a:1", { PGRAFT_API: "env:1" })["api"], [address("a:1")]);
});

Deno.test("parseCommandLine() ignores an empty environment variable", () => {
  assertEquals(optionsOf("ctl status", { PGRAFT_API: "" })["api"], []);
});

Deno.test("parseCommandLine() names an environment variable with an invalid value", async (t) => {
  const result = parse("ctl status", { PGRAFT_API: "a:b:c" });

  assert(result.kind === "usage_error");
  assertStringIncludes(result.message, "PGRAFT_API");
  await assertWording(t, result.message);
});
