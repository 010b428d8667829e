import { nodeAccount } from "../../../cli/lab/cluster.ts";

/**
 * Makes the nodes' user the owner of a path, if this process is root.
 *
 * @param path A file, or a directory to change recursively.
 */
export async function giveToNodes(path: string): Promise<void> {
  const account = nodeAccount();
  if (account === null) return;
  const { success, stderr } = await new Deno.Command("chown", {
    args: ["-hR", `${account.uid}:${account.gid}`, "--", path],
    stdin: "null",
  }).output();
  if (!success) throw new Error(new TextDecoder().decode(stderr));
}

/** Returns the environment variable that sets the nodes' OS user. */
export function userVariable(): Record<string, string> {
  const account = nodeAccount();
  return account === null ? {} : { PGRAFT_POSTGRESQL_OS_USER: account.name };
}
