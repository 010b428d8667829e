import { assertEquals } from "@std/assert";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { runTool, tryTool } from "../programs.ts";

/**
 * Makes the nodes' user the owner of a path, if this process is root.
 *
 * @param path A file, or a directory to change recursively.
 */
export async function chownToNodeUser(path: string): Promise<void> {
  const account = nodeAccount();
  if (account) await runTool(["chown", "-hR", `${account.uid}:${account.gid}`, "--", path]);
}

/** Returns the environment variable that sets the nodes' OS user. */
export function userVariable(): Record<string, string> {
  const account = nodeAccount();
  return account === null ? {} : { PGRAFT_POSTGRESQL_OS_USER: account.name };
}

/** Runs a program as the nodes' user, and returns its output. Throws if it fails. */
export async function runAsNodeUser(...line: string[]): Promise<string> {
  const { code, stdout, stderr } = await tryTool(line, { cwd: "/", ...nodeAccount() });
  assertEquals(code, 0, `${line.join(" ")}: ${stdout}${stderr}`);
  return stdout + stderr;
}
