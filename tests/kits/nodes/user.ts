import { findAccount, type OsAccount } from "../../../base/mod.ts";

/**
 * Returns the OS user that test nodes switch to.
 *
 * @returns The user, or null if this process is not root. The nodes then run as the current user.
 */
export function nodeUser(): OsAccount | null {
  if (Deno.uid() !== 0) return null;
  const account = findAccount("postgres") ?? findAccount("nobody");
  if (account) return account;
  throw new Error("Root can't run nodes here: there is no user postgres");
}

/**
 * Makes the nodes' user the owner of a path, if this process is root.
 *
 * @param path A file, or a directory to change recursively.
 */
export async function giveToNodes(path: string): Promise<void> {
  const account = nodeUser();
  if (account === null) return;
  const { success, stderr } = await new Deno.Command("chown", {
    args: ["-hR", `${account.uid}:${account.gid}`, "--", path],
    stdin: "null",
  }).output();
  if (!success) throw new Error(new TextDecoder().decode(stderr));
}

/** Returns the environment variable that sets the nodes' OS user. */
export function userVariable(): Record<string, string> {
  const account = nodeUser();
  return account === null ? {} : { PGRAFT_POSTGRESQL_OS_USER: account.name };
}
