// The shell completion scripts, which are generated from the tree of commands.

import { assertEquals, assertStringIncludes } from "@std/assert";
import { runMain } from "../../tests/kits/cli/cli_kit.ts";
import { longOptionName } from "./options.ts";
import { buildCommandTree } from "../commands.ts";
import { completionScript, SHELLS } from "./completions.ts";
import { EXIT } from "./failure.ts";

const ROOT = buildCommandTree();
const DEFINITIONS = ROOT.list().map(({ definition }) => definition);
const COMMANDS_AND_ALIASES = DEFINITIONS.flatMap(({ path, aliases = [] }) => [path, ...aliases]);
const OPTIONS = DEFINITIONS.flatMap(({ options = {} }) => Object.keys(options).map(longOptionName));

/** Returns the key under which the scripts list a command: '/ctl/kv' for "ctl kv", and '' for the program itself. */
function keyOf(command: string): string {
  return command === "" ? "''" : `'/${command.replaceAll(" ", "/")}'`;
}

for (const shell of SHELLS) {
  Deno.test(`the ${shell} script has every command and alias`, () => {
    const script = completionScript(shell, ROOT);

    for (const command of COMMANDS_AND_ALIASES) assertStringIncludes(script, keyOf(command));
  });

  Deno.test(`the ${shell} script has every option`, () => {
    const script = completionScript(shell, ROOT);

    // Fish declares long options without their dashes.
    for (const option of OPTIONS) assertStringIncludes(script, shell === "fish" ? option.replace("--", "") : option);
  });
}

Deno.test("completions prints the script for the requested shell", async () => {
  const { code, out } = await runMain(["completions", "zsh"]);

  assertEquals(code, EXIT.ok);
  assertEquals(out, completionScript("zsh", ROOT));
});

Deno.test("completions lists the supported shells for an unknown one", async () => {
  const { code, err } = await runMain(["completions", "csh"]);

  assertEquals(code, EXIT.usage);
  assertStringIncludes(err, "bash, zsh, fish");
});

/** Returns, sorted, what bash offers for the last word of a line. */
async function completeInBash(line: string): Promise<string[]> {
  const script = `${completionScript("bash", ROOT)}
    # Call the completion function as bash does on Tab, and print its candidates.
    COMP_WORDS=("$@")
    COMP_CWORD=$(( $# - 1 ))
    _pgraft
    printf '%s\\n' "\${COMPREPLY[@]}"`;
  const bash = new Deno.Command("bash", { args: ["-c", script, "bash", ...line.split(" ")], stdin: "null" });

  const { stdout, stderr } = await bash.output();
  assertEquals(new TextDecoder().decode(stderr), "");
  return new TextDecoder().decode(stdout).split("\n").filter((word) => word !== "").sort();
}

const HAS_BASH = await Deno.stat("/bin/bash").then(() => true, () => false);

const COMPLETIONS = [
  { name: "a command", line: "pgraft se", offers: ["serve"] },
  { name: "a subcommand", line: "pgraft ctl raft tr", offers: ["transfer"] },
  { name: "a subcommand of an alias", line: "pgraft ctl cluster failover pa", offers: ["pause"] },
  { name: "a subcommand of a command that also runs alone", line: "pgraft ctl upgrade f", offers: ["finish"] },
  // In these two, the option's value is also the name of a subcommand.
  { name: "a subcommand after a group's option", line: "pgraft ctl --api kv sw", offers: ["switchover"] },
  { name: "a subcommand after a command's option", line: "pgraft ctl sql --node functions q", offers: ["query"] },
  { name: "no alias of a command", line: "pgraft ctl d", offers: ["database", "dsn"] },
  { name: "no internal command, such as adopt-step", line: "pgraft ad", offers: ["adopt"] },
  { name: "an option", line: "pgraft ctl kv put k --if", offers: ["--if-revision"] },
  { name: "an option of a command that has subcommands", line: "pgraft ctl upgrade --kee", offers: ["--keep-old"] },
  { name: "no option of the parent, such as --dry-run", line: "pgraft ctl upgrade cancel --d", offers: [] },
  { name: "a setting of serve", line: "pgraft serve --raft-el", offers: ["--raft-election-timeout"] },
  { name: "the value of an option", line: "pgraft ctl node add --role w", offers: ["witness"] },
  { name: "the value of another command's option of that name", line: "pgraft ctl dsn --role p", offers: ["primary"] },
  { name: "the value of a group's option", line: "pgraft ctl config hba list -o y", offers: ["yaml"] },
  { name: "the value of an argument", line: "pgraft completions f", offers: ["fish"] },
];

for (const { name, line, offers } of COMPLETIONS) {
  Deno.test(`the bash script completes ${name}`, { ignore: !HAS_BASH }, async () => {
    assertEquals(await completeInBash(line), offers);
  });
}
