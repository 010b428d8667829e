import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { wordingOf } from "../../tests/wording/mod.ts";
import { buildCommandTree } from "../commands.ts";
import { parseCommandLine } from "./parse.ts";

const assertWording = wordingOf(import.meta.url);

const ROOT = buildCommandTree();

/** What a command line came to, in one line to compare. */
function parsed(line: readonly string[], env = {}): string {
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

function optionOf(line: readonly string[], key: string, env = {}): unknown {
  const result = parseCommandLine(ROOT, line, env);
  return result.kind === "run" ? result.options[key] : parsed(line, env);
}

const PUT = ["ctl", "kv", "put"];

const lines: Array<[string, string[], string]> = [
  ["shows short help of the program", [], "group "],
  ["shows short help of a group", ["ctl", "kv"], "group ctl kv"],
  ["shows help of the program", ["-h"], "help "],
  ["shows help of a group", ["ctl", "kv", "--help"], "help ctl kv"],
  ["shows help of a command", [...PUT, "--help"], "help ctl kv put"],
  ["shows help of a command with flags of its own", ["serve", "--node-id", "1", "-h"], "help serve"],
  ["shows the version", ["--version"], "version"],
  ["shows the version by its letter", ["-V"], "version"],
  ["takes an argument", [...PUT, "k", "v"], 'run ctl kv put {"key":"k","value":"v"}'],
  ["takes other words", ["ctl", "kv", "set", "k", "v"], 'run ctl kv put {"key":"k","value":"v"}'],
  ["takes other words in another group", ["ctl", "show", "nodes"], 'run ctl node list {"node":null}'],
  ["takes another word of a group", ["ctl", "node", "ls"], 'run ctl node list {"node":null}'],
  ["takes options before the words below", ["ctl", "-j", "kv", "get", "k"], 'run ctl kv get {"key":"k"}'],
  ["takes no option after --", [...PUT, "--", "-k", "--json"], 'run ctl kv put {"key":"-k","value":"--json"}'],
  ["takes a lone hyphen as a word", [...PUT, "k", "-"], 'run ctl kv put {"key":"k","value":"-"}'],
  [
    "leaves true to the arguments",
    [...PUT, "k", "--json", "true"],
    'run ctl kv put {"key":"k","value":"true"}',
  ],
  ["leaves numbers as they are written", [...PUT, "007", "1e3"], 'run ctl kv put {"key":"007","value":"1e3"}'],
  ["takes an empty value", [...PUT, "k", ""], 'run ctl kv put {"key":"k","value":""}'],
  [
    "hands all else to a command with flags of its own",
    ["serve", "--node-id", "1", "--check"],
    'run serve {"settings":["--node-id","1"]}',
  ],
  ["leaves what follows --watch that is no number", ["ctl", "status", "-w", "x"], 'wrong in "ctl status"'],
  ["names a command that is near", ["clt"], 'wrong in ""'],
  ["names nothing that is far", ["zzzzzzzz"], 'wrong in ""'],
  ["names a command below", ["ctl", "node", "lits"], 'wrong in "ctl node"'],
  ["names an option that is near", ["ctl", "status", "--jsn"], 'wrong in "ctl status"'],
  ["refuses an unknown letter in a cluster", ["ctl", "status", "-jZ"], 'wrong in "ctl status"'],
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
  ["does not find what every object has", ["constructor"], 'wrong in ""'],
];

for (const [name, line, want] of lines) {
  Deno.test(`parseCommandLine() ${name}`, async (t) => {
    assertEquals(parsed(line), want);
    const result = parseCommandLine(ROOT, line, {});
    if (result.kind === "usage_error") await assertWording(t, result.message);
  });
}

const STATUS = ["ctl", "status"];
const api = (hostPort: string, scheme: string | null = null): unknown => ({ hostPort, scheme });

const options: Array<[string, string[], string, unknown]> = [
  ["a default", STATUS, "timeout", 10_000],
  ["seconds", [...STATUS, "--timeout", "3"], "timeout", 3000],
  ["a unit", [...STATUS, "--timeout=500ms"], "timeout", 500],
  ["a value behind its letter", [...STATUS, "-t5"], "timeout", 5000],
  ["a value behind its letter and =", [...STATUS, "-t=5"], "timeout", 5000],
  ["a value behind a cluster", [...STATUS, "-jqt5"], "timeout", 5000],
  ["the flags of a cluster", [...STATUS, "-jqt5"], "quiet", true],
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

Deno.test("parseCommandLine() names the variable that is wrong", async (t) => {
  const result = parseCommandLine(ROOT, STATUS, { PGRAFT_API: "a:b:c" });

  assert(result.kind === "usage_error");
  assertStringIncludes(result.message, "PGRAFT_API");
  await assertWording(t, result.message);
});

Deno.test("every example that a shell would not change is a command line that runs", () => {
  for (const { definition } of ROOT.list()) {
    for (const line of Object.keys(definition.examples)) {
      const [program, ...args] = line.split(" ");
      if (/[|$'<>~]/.test(line)) continue;
      assertEquals(program, "pgraft");
      assertEquals(parsed(args).split(" ")[0], "run", line);
    }
  }
});
