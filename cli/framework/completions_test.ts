import { assertEquals, assertStringIncludes } from "@std/assert";
import { runMain } from "../../tests/kits/cli/cli_kit.ts";
import { longOptionName } from "./options.ts";
import { buildCommandTree } from "../commands.ts";
import { completionScript, SHELLS } from "./completions.ts";

const ROOT = buildCommandTree();

for (const shell of SHELLS) {
  Deno.test(`the ${shell} script completes every command, alias and option`, () => {
    const script = completionScript(shell, ROOT);
    for (const { definition } of ROOT.list()) {
      for (const path of [definition.path, ...definition.aliases ?? []]) {
        const commandPath = path.split(" ").filter(Boolean).map((word) => `/${word}`).join("");
        assertStringIncludes(script, `'${commandPath}'`);
      }
      for (const key of Object.keys(definition.options ?? {})) {
        const name = longOptionName(key);
        // Fish declares long options without their dashes.
        assertStringIncludes(script, shell === "fish" ? name.slice(2) : name);
      }
    }
  });
}

Deno.test("completions prints the script for the requested shell", async () => {
  const { code, out } = await runMain(["completions", "zsh"]);

  assertEquals([code, out], [0, completionScript("zsh", ROOT)]);
});

Deno.test("completions lists the supported shells for an unknown one", async () => {
  const { code, err } = await runMain(["completions", "csh"]);

  assertEquals(code, 2);
  assertStringIncludes(err, "bash, zsh, fish");
});

/** Lets bash complete a line; the last word is what is being typed. */
async function completeInBash(words: readonly string[]): Promise<string[]> {
  const script = `${completionScript("bash", ROOT)}
COMP_WORDS=("$@"); COMP_CWORD=$(( $# - 1 )); _pgraft
printf '%s\\n' "\${COMPREPLY[@]}"`;
  const { stdout, stderr } = await new Deno.Command("bash", { args: ["-c", script, "bash", ...words], stdin: "null" })
    .output();
  assertEquals(new TextDecoder().decode(stderr), "");
  return new TextDecoder().decode(stdout).trim().split("\n");
}

const cases: Array<[string, string[], string[]]> = [
  ["a command", ["pgraft", "se"], ["serve"]],
  ["a subcommand", ["pgraft", "ctl", "raft", "tr"], ["transfer"]],
  ["past an option's value", ["pgraft", "ctl", "--api", "kv", "sw"], ["switchover"]],
  ["a subcommand of an alias", ["pgraft", "ctl", "cluster", "failover", "pa"], ["pause"]],
  ["native names only", ["pgraft", "ctl", "d"], ["dsn", "database"]],
  ["no internal command", ["pgraft", "ad"], ["adopt"]],
  ["an option", ["pgraft", "ctl", "kv", "put", "k", "--if"], ["--if-revision"]],
  ["the values of an option", ["pgraft", "ctl", "node", "add", "--role", "w"], ["witness"]],
  ["the values that an option of the same name has in another command", ["pgraft", "ctl", "dsn", "--role", "p"], [
    "primary",
  ]],
  ["the values of a group's option", ["pgraft", "ctl", "config", "hba", "list", "-o", "y"], ["yaml"]],
  ["the values of an argument", ["pgraft", "completions", "f"], ["fish"]],
  ["a subcommand of a runnable command", ["pgraft", "ctl", "upgrade", "f"], ["finish"]],
  ["an option of a runnable command", ["pgraft", "ctl", "upgrade", "--kee"], ["--keep-old"]],
  ["no option of the parent for a subcommand", ["pgraft", "ctl", "upgrade", "cancel", "--d"], [""]],
  ["a subcommand after an option", ["pgraft", "ctl", "sql", "--node", "functions", "q"], ["query"]],
  ["a setting", ["pgraft", "serve", "--raft-el"], ["--raft-election-timeout"]],
];

const hasBash = await Deno.stat("/bin/bash").then(() => true, () => false);

for (const [name, words, want] of cases) {
  Deno.test({
    name: `the bash script completes ${name}`,
    ignore: !hasBash,
    fn: async () => {
      assertEquals((await completeInBash(words)).sort(), want.toSorted());
    },
  });
}
