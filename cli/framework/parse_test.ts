import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { wordingOf } from "../../tests/wording/mod.ts";
import { buildCommandTree } from "../commands.ts";
import { parseCommandLine } from "./parse.ts";

const assertWording = wordingOf(import.meta.url);

const ROOT = buildCommandTree();

/** Parses a command line, and summarizes the result: its kind, the command, and the arguments of a run. */
function summarize(line: readonly string[], env = {}): string {
  const result = parseCommandLine(ROOT, line, env);
  switch (result.kind) {
    case "run":
      return `run ${result.node.definition.path} ${JSON.stringify(result.args)}`;
    case "usage_error":
      return `wrong in "${result.node.definition.path}"`;
    case "help":
    case "group":
      return `${result.kind} ${result.node.definition.path}`;
    case "version":
      return "version";
  }
}

/** Returns the parsed value of one option, or the summary of the failure. */
function optionOf(line: readonly string[], key: string, env = {}): unknown {
  const result = parseCommandLine(ROOT, line, env);
  return result.kind === "run" ? result.options[key] : summarize(line, env);
}

const PUT = ["ctl", "kv", "put"];

const COMMAND_LINES: Array<[string, string[], string]> = [
  ["shows short help of the program", [], "group "],
  ["shows short help of a group", ["ctl", "kv"], "group ctl kv"],
  ["shows help of the program", ["-h"], "help "],
  ["shows help of a group", ["ctl", "kv", "--help"], "help ctl kv"],
  ["shows help of a command", [...PUT, "--help"], "help ctl kv put"],
  ["shows help of a command with flags of its own", ["serve", "--node-id", "1", "-h"], "help serve"],
  ["shows the version", ["--version"], "version"],
  ["shows the version by its letter", ["-V"], "version"],
  ["takes an argument", [...PUT, "k", "v"], 'run ctl kv put {"key":"k","value":"v"}'],
  ["accepts an alias", ["ctl", "kv", "set", "k", "v"], 'run ctl kv put {"key":"k","value":"v"}'],
  ["accepts an alias from another group", ["ctl", "show", "nodes"], 'run ctl node list {"node":null}'],
  ["accepts an alias within a group", ["ctl", "node", "ls"], 'run ctl node list {"node":null}'],
  ["accepts options before a subcommand", ["ctl", "-j", "kv", "get", "k"], 'run ctl kv get {"key":"k"}'],
  ["takes no option after --", [...PUT, "--", "-k", "--json"], 'run ctl kv put {"key":"-k","value":"--json"}'],
  ["treats a lone hyphen as an argument", [...PUT, "k", "-"], 'run ctl kv put {"key":"k","value":"-"}'],
  [
    "treats true after a flag as an argument",
    [...PUT, "k", "--json", "true"],
    'run ctl kv put {"key":"k","value":"true"}',
  ],
  ["leaves numbers as they are written", [...PUT, "007", "1e3"], 'run ctl kv put {"key":"007","value":"1e3"}'],
  ["takes an empty value", [...PUT, "k", ""], 'run ctl kv put {"key":"k","value":""}'],
  [
    "passes unknown options on to a command that parses its own",
    ["serve", "--node-id", "1", "--check"],
    'run serve {"settings":["--node-id","1"]}',
  ],
  ["does not take a non-numeric word as the value of --watch", ["ctl", "status", "-w", "x"], 'wrong in "ctl status"'],
  ["suggests a similar command", ["clt"], 'wrong in ""'],
  ["suggests nothing if no command is similar", ["zzzzzzzz"], 'wrong in ""'],
  ["suggests a similar subcommand", ["ctl", "node", "lits"], 'wrong in "ctl node"'],
  ["suggests a similar option", ["ctl", "status", "--jsn"], 'wrong in "ctl status"'],
  ["rejects an unknown letter among combined short options", ["ctl", "status", "-jZ"], 'wrong in "ctl status"'],
  ["refuses a value where none belongs", ["ctl", "status", "--json=no"], 'wrong in "ctl status"'],
  ["asks for a missing value", ["ctl", "status", "--timeout"], 'wrong in "ctl status"'],
  ["takes no option for a value", ["ctl", "status", "--timeout", "--json"], 'wrong in "ctl status"'],
  ["refuses a value twice", ["ctl", "status", "-t1", "-t2"], 'wrong in "ctl status"'],
  ["asks for a missing argument", ["ctl", "kv", "get"], 'wrong in "ctl kv get"'],
  ["refuses one argument too many", ["ctl", "kv", "get", "a", "b"], 'wrong in "ctl kv get"'],
  ["refuses a wrong argument", ["ctl", "node", "remove", "0"], 'wrong in "ctl node remove"'],
  ["asks for a missing option", ["ctl", "token", "create", "a"], 'wrong in "ctl token create"'],
  ["refuses an option before its command", ["--json", "ctl"], 'wrong in ""'],
  ["takes a shared option before a subcommand", ["ctl", "failover", "-t", "5", "pause"], "run ctl failover pause {}"],
  [
    "refuses the parent's option for a subcommand",
    ["ctl", "restart", "--all", "cancel"],
    'wrong in "ctl restart cancel"',
  ],
  ["refuses a subcommand after an argument", ["ctl", "failover", "2", "status"], 'wrong in "ctl failover"'],
  [
    "refuses a subcommand after a named argument",
    ["ctl", "restart", "--node", "2", "cancel"],
    'wrong in "ctl restart"',
  ],
  ["takes no subcommand after --", ["ctl", "sql", "--", "query", "-l"], 'run ctl sql {"rest":["query","-l"]}'],
  ["suggests a subcommand of a runnable command", ["ctl", "health", "docter"], 'wrong in "ctl health"'],
  ["does not mistake a property of Object.prototype for a command", ["constructor"], 'wrong in ""'],
];

for (const [name, line, want] of COMMAND_LINES) {
  Deno.test(`parseCommandLine() ${name}`, async (t) => {
    assertEquals(summarize(line), want);
    const result = parseCommandLine(ROOT, line, {});
    if (result.kind === "usage_error") await assertWording(t, result.message);
  });
}

const STATUS = ["ctl", "status"];
const api = (hostPort: string, scheme: string | null = null): unknown => ({ hostPort, scheme });

const options: Array<[name: string, line: string[], key: string, want: unknown]> = [
  ["a default", STATUS, "timeout", 10_000],
  ["seconds", [...STATUS, "--timeout", "3"], "timeout", 3000],
  ["a unit", [...STATUS, "--timeout=500ms"], "timeout", 500],
  ["a value attached to a short option", [...STATUS, "-t5"], "timeout", 5000],
  ["a value after a short option and =", [...STATUS, "-t=5"], "timeout", 5000],
  ["a value after combined short options", [...STATUS, "-jqt5"], "timeout", 5000],
  ["combined short flags", [...STATUS, "-jqt5"], "quiet", true],
  ["a flag that is not given", STATUS, "json", false],
  ["no --watch", STATUS, "watch", null],
  ["--watch alone", [...STATUS, "--watch"], "watch", 2000],
  ["--watch before a flag", [...STATUS, "-w", "-j"], "watch", 2000],
  ["--watch with seconds", [...STATUS, "--watch", "5"], "watch", 5000],
  ["--watch with a fraction", [...STATUS, "-w0.5"], "watch", 500],
  ["one address", [...STATUS, "--api", "h:1"], "api", [api("h:1")]],
  ["an address without a port", [...STATUS, "--api", "h"], "api", [api("h:8008")]],
  ["a URL", [...STATUS, "--api", "https://[::1]:1/"], "api", [api("[::1]:1", "https")]],
  ["many addresses", [...STATUS, "--api", "a:1, b:2", "--api=c:3"], "api", [api("a:1"), api("b:2"), api("c:3")]],
];

for (const [name, line, key, want] of options) {
  Deno.test(`parseCommandLine() reads ${name}`, () => {
    assertEquals(optionOf(line, key), want);
  });
}

Deno.test("parseCommandLine() takes the environment only where no option is given", () => {
  const env = { PGRAFT_API: "env:1" };

  assertEquals(optionOf(STATUS, "api", env), [api("env:1")]);
  assertEquals(optionOf([...STATUS, "--api", "a:1"], "api", env), [api("a:1")]);
  assertEquals(optionOf(STATUS, "api", { PGRAFT_API: "" }), []);
});

Deno.test("parseCommandLine() names an environment variable with an invalid value", async (t) => {
  const result = parseCommandLine(ROOT, STATUS, { PGRAFT_API: "a:b:c" });

  assert(result.kind === "usage_error");
  assertStringIncludes(result.message, "PGRAFT_API");
  await assertWording(t, result.message);
});

Deno.test("every help example without shell syntax parses", () => {
  for (const { definition } of ROOT.list()) {
    for (const line of Object.keys(definition.examples)) {
      const [program, ...args] = line.split(" ");
      if (/[|$'<>~]/.test(line)) continue;
      assertEquals(program, "pgraft");
      assertEquals(summarize(args).split(" ")[0], "run", line);
    }
  }
});
