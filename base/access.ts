import { dirname } from "node:path";
import { currentUserAndGroup } from "./account.ts";

function canEnter(directory: string): boolean {
  try {
    Deno.statSync(`${directory}/.`);
    return true;
  } catch (error) {
    return !(error instanceof Deno.errors.PermissionDenied);
  }
}

/**
 * Explains how to make a file readable for this process's user and root only.
 *
 * @param path The file that the user cannot read.
 * @returns The missing permission, and the command that grants it.
 *
 * @example Usage
 * ```ts
 * import { explainReadPermission } from "./access.ts";
 *
 * const words = explainReadPermission("/etc/hostname");
 * if (!words.includes("chmod 640 /etc/hostname")) throw new Error(words);
 * ```
 */
export function explainReadPermission(path: string): string {
  const { user, group } = currentUserAndGroup();
  const parents: string[] = [];
  for (let at = dirname(path); at !== dirname(at); at = dirname(at)) {
    parents.unshift(at);
  }
  const closed = parents.find((parent) => !canEnter(parent));
  return closed === undefined
    ? `${user} may not read it: chown root:${group} ${path} && chmod 640 ${path}`
    : `${user} may not enter ${closed}: chown root:${group} ${closed} && chmod 750 ${closed}, or put the file elsewhere`;
}
