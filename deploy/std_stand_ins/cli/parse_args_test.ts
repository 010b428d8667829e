// Tests the local replacement for `parseArgs()` of @std/cli. In its result, `_` lists the positional arguments.

import { parseArgs, type ParseOptions } from "./mod.ts";
import { assertEquals } from "@std/assert";

interface Case {
  name: string;
  args: string[];
  options?: ParseOptions;
  want: Record<string, unknown>;
}

const cases: Case[] = [
  { name: "keeps positional arguments in order", args: ["a", "-", "b"], want: { _: ["a", "-", "b"] } },
  {
    name: "converts numeric arguments to numbers",
    args: ["7", "0x10", "1.5e3", "1a"],
    want: { _: [7, 16, 1500, "1a"] },
  },
  { name: "cuts a short flag's attached value at a line break", args: ["-c=a\nb"], want: { c: "a", _: [] } },
  {
    name: "keeps positional arguments as strings if _ is a string option",
    args: ["7"],
    options: { string: "_" },
    want: { _: ["7"] },
  },
  { name: "takes the next argument as a value", args: ["--port", "7400", "x"], want: { port: 7400, _: ["x"] } },
  {
    name: "does not take a flag as a value",
    args: ["--quiet", "--port=1"],
    want: { quiet: true, port: 1, _: [] },
  },
  {
    name: "keeps a string flag's value a string",
    args: ["--id", "007"],
    options: { string: ["id"] },
    want: { id: "007", _: [] },
  },
  {
    name: "gives a string flag without a value the empty string",
    args: ["--id"],
    options: { string: "id" },
    want: { id: "", _: [] },
  },
  { name: "leaves an absent string flag out", args: [], options: { string: "id" }, want: { _: [] } },
  { name: "takes an equals sign inside a value", args: ["--tag=a=b"], want: { tag: "a=b", _: [] } },
  {
    name: "takes an empty value after an equals sign",
    args: ["--id="],
    options: { string: "id" },
    want: { id: "", _: [] },
  },
  { name: "makes an absent boolean false", args: [], options: { boolean: ["yes"] }, want: { yes: false, _: [] } },
  {
    name: "does not give a boolean the next argument",
    args: ["--yes", "x"],
    options: { boolean: ["yes"] },
    want: { yes: true, _: ["x"] },
  },
  {
    name: "accepts an explicit true or false for a boolean",
    args: ["--a=false", "--b", "false", "--c=true"],
    options: { boolean: ["a", "b", "c"] },
    want: { a: false, b: false, c: true, _: [] },
  },
  {
    name: "treats all long flags as boolean with boolean: true",
    args: ["--a", "x", "-b", "y"],
    options: { boolean: true },
    want: { a: true, b: "y", _: ["x"] },
  },
  {
    name: "negates only negatable flags",
    args: ["--no-color", "--no-wait"],
    options: { boolean: "color", negatable: "color" },
    want: { color: false, "no-wait": true, _: [] },
  },
  {
    name: "collects repeated values",
    args: ["--peer", "a", "--peer=b"],
    options: { string: "peer", collect: "peer" },
    want: { peer: ["a", "b"], _: [] },
  },
  {
    name: "collects nothing into an empty list",
    args: [],
    options: { string: "peer", collect: "peer" },
    want: { peer: [], _: [] },
  },
  { name: "keeps the last value of a repeated flag", args: ["--a=1", "--a=2"], want: { a: 2, _: [] } },
  {
    name: "fills defaults in",
    args: ["--a=1"],
    options: { default: { a: 5, b: 6 } },
    want: { a: 1, b: 6, _: [] },
  },
  {
    name: "sets every alias of a flag",
    args: ["-h"],
    options: { boolean: "help", alias: { help: ["h", "?"] } },
    want: { help: true, h: true, "?": true, _: [] },
  },
  {
    name: "applies a default to every alias",
    args: [],
    options: { string: "config", alias: { config: "c" }, default: { config: "f" } },
    want: { config: "f", c: "f", _: [] },
  },
  {
    name: "collects values under every alias",
    args: ["-p", "a", "--peer", "b"],
    options: { string: "peer", collect: "peer", alias: { peer: "p" } },
    want: { peer: ["a", "b"], p: ["a", "b"], _: [] },
  },
  { name: "reads combined short flags", args: ["-vqn5", "-o=x"], want: { v: true, q: true, n: 5, o: "x", _: [] } },
  {
    name: "gives the next argument to the last of combined short flags",
    args: ["-vc", "file"],
    options: { boolean: "v", string: "c" },
    want: { v: true, c: "file", _: [] },
  },
  { name: "reads a path attached to a short flag", args: ["-c/etc/x"], want: { c: "/etc/x", _: [] } },
  {
    name: "gives a short flag a lone hyphen as its value",
    args: ["-f", "-"],
    options: { string: "f" },
    want: { f: "-", _: [] },
  },
  { name: "reads no flag after --", args: ["a", "--", "--b", "7"], want: { _: ["a", "--b", "7"] } },
  {
    name: "returns the arguments after -- separately with the -- option",
    args: ["a", "--", "--b"],
    options: { "--": true },
    want: { _: ["a"], "--": ["--b"] },
  },
  {
    name: "stops at the first positional argument with stopEarly",
    args: ["-v", "--", "x"],
    options: { boolean: "v", stopEarly: true },
    want: { v: true, _: ["x"] },
  },
  {
    name: "leaves the flags after a command unparsed with stopEarly",
    args: ["-v", "ctl", "--json"],
    options: { boolean: "v", stopEarly: true },
    want: { v: true, _: ["ctl", "--json"] },
  },
];

for (const { name, args, options, want } of cases) {
  Deno.test(`parseArgs() ${name}`, () => {
    assertEquals(parseArgs(args, options), want);
  });
}

Deno.test("parseArgs() hands each undeclared argument to unknown(), with its key and value", () => {
  const calls: unknown[][] = [];

  parseArgs(["--yes", "--oops=1", "stray", "-x"], { boolean: ["yes"], unknown: (...call) => calls.push(call) });

  assertEquals(calls, [["--oops=1", "oops", "1"], ["stray"], ["-x", "x", true]]);
});

Deno.test("parseArgs() drops the arguments that unknown() refuses", () => {
  const args = parseArgs(["--yes", "--oops=1", "stray", "-x"], { boolean: ["yes"], unknown: () => false });

  assertEquals(args, { yes: true, _: [] });
});

Deno.test("parseArgs() treats a collected flag as declared", () => {
  const args = parseArgs(["--tag=a"], { collect: "tag", unknown: () => false });

  assertEquals(args, { tag: ["a"], _: [] });
});

Deno.test("parseArgs() treats __proto__ as an ordinary flag name", () => {
  const args = parseArgs(["--__proto__=x"]);

  assertEquals(Object.getPrototypeOf(args), Object.prototype);
  assertEquals(Object.hasOwn(args, "__proto__"), true);
});
