import { assertEquals } from "@std/assert";
import { type ClusterNode, RUN_PGRAFT } from "../nodes/mod.ts";
import { TEST_PASSWORD } from "../postgres/mod.ts";

const SCRIPT_TIMEOUT_MS = 600_000;

function quoted(words: readonly string[]): string {
  return words.map((word) => `'${word.replaceAll("'", "'\\''")}'`).join(" ");
}

/**
 * Runs a script as on a running node's machine, where `pgraft` finds that node's configuration.
 *
 * @param script The script. It ends at its first failing command.
 * @param code The exit code that it must have.
 * @returns Its output.
 */
export async function runBesideNode(node: ClusterNode, script: string, code = 0): Promise<string> {
  const line = await Deno.readTextFile(`/proc/${node.process().pid}/cmdline`);
  const words = line.split("\0").slice(0, -1);
  const settings = quoted(words.slice(words.indexOf("serve") + 1));
  const api = quoted(["--api", `${node.directory}/api.sock`]);
  const program = quoted([Deno.execPath(), ...RUN_PGRAFT]);
  const pgraft = `pgraft() { if [ "$1" = ctl ]; then ${program} "$@" ${api}; else ${program} "$@" ${settings}; fi; }`;
  const ended = await new Deno.Command("sh", {
    args: ["-ec", 'exec 2>&1; eval "$SCRIPT"'],
    env: { PGPASSWORD: TEST_PASSWORD, SCRIPT: `sudo() { "$@"; }\n${pgraft}\n${script}` },
    signal: AbortSignal.timeout(SCRIPT_TIMEOUT_MS),
  }).output();
  const text = new TextDecoder().decode(ended.stdout);
  assertEquals(ended.code, code, text);
  return text;
}
