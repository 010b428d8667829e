import { assertEquals } from "@std/assert";
import { readCommandLine } from "../../../base/mod.ts";
import { saveDocOutput } from "../doc_output.ts";
import { type ClusterNode, PGRAFT_IN_SHELL, quoteForShell } from "../nodes/mod.ts";
import { TEST_PASSWORD } from "../postgres/mod.ts";
import { tryTool } from "../programs.ts";

const SCRIPT_TIMEOUT_MS = 600_000;

/**
 * Runs a script as on a running node's machine, where `pgraft` finds that node's configuration.
 *
 * @param script The script. It ends at its first failing command.
 * @param code The exit code that it must have.
 * @returns Its output.
 */
export async function runShellOnNode(node: ClusterNode, script: string, code = 0): Promise<string> {
  const words = readCommandLine(node.process().pid).slice(0, -1);
  const settings = quoteForShell(words.slice(words.indexOf("serve") + 1));
  const api = quoteForShell(["--api", `${node.directory}/api.sock`]);
  const pgraft =
    `pgraft() { if [ "$1" = ctl ]; then ${PGRAFT_IN_SHELL} "$@" ${api}; else ${PGRAFT_IN_SHELL} "$@" ${settings}; fi; }`;
  const ended = await tryTool(["sh", "-ec", 'exec 2>&1; eval "$SCRIPT"'], {
    env: { PGPASSWORD: TEST_PASSWORD, SCRIPT: `sudo() { "$@"; }\n${pgraft}\n${script}` },
    signal: AbortSignal.timeout(SCRIPT_TIMEOUT_MS),
  });
  await saveDocOutput([script], ended.code, ended.stdout);
  assertEquals(ended.code, code, ended.stdout);
  return ended.stdout;
}
