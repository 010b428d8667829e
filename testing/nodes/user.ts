import { findAccount, type OsAccount } from "../../base/mod.ts";

/**
 * Says as whom nodes run that this process starts.
 *
 * @returns The user that they become; null where this process is not root, and they are its own user's.
 */
export function nodeUser(): OsAccount | null {
  if (Deno.uid() !== 0) return null;
  const account = findAccount("postgres") ?? findAccount("nobody");
  if (account) return account;
  throw new Error("Root can't run nodes here: there is no user postgres");
}

/**
 * Gives what tests have made for nodes to the nodes' user, where this process is root.
 *
 * @param path A file, or a directory with all that is in it.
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

/** Returns the variable by which nodes know it. */
export function userVariable(): Record<string, string> {
  const account = nodeUser();
  return account === null ? {} : { PGRAFT_POSTGRESQL_OS_USER: account.name };
}
