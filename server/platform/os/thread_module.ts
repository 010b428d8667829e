import { closeSync, openSync } from "node:fs";
import { fileURLToPath } from "node:url";

const OWN_URL = import.meta.url;
const IS_SOURCE = OWN_URL.endsWith(".ts");

/** The module that a router thread runs. In a single-file bundle this is the bundle itself. */
const PROGRAM = IS_SOURCE
  ? new URL("../../router/loop/worker.ts", OWN_URL).href
  : OWN_URL;
/** The directory that contains all imports of that module. */
const PROGRAM_ROOT = new URL(IS_SOURCE ? "../../../" : "./", OWN_URL).href;

/** The worker's name. A single-file bundle uses it to detect that it runs as a router thread. */
export const THREAD_NAME = "pgraft_router";

let readableUrl = PROGRAM;

/** Returns the URL of the module that router threads run. */
export function threadModuleUrl(): string {
  return readableUrl;
}

/**
 * Keeps the thread module readable across a change of user. A thread loads the module when it starts, and it may be
 * in a directory that only root can enter, such as /root.
 *
 * @returns A function to call as the new user. It selects a readable path.
 */
export function keepThreadModuleReadable(): () => void {
  if (Deno.build.standalone || !OWN_URL.startsWith("file:")) return () => {};
  const directory = openSync(fileURLToPath(PROGRAM_ROOT), "r");
  return () => {
    if (canRead(PROGRAM)) return closeSync(directory);
    const path = PROGRAM.slice(PROGRAM_ROOT.length);
    const url = `file:///proc/self/fd/${directory}/${path}`;
    if (!canRead(url)) {
      throw new Error(
        `The user as which pgraft runs can't read its program, ${
          fileURLToPath(PROGRAM)
        }: chmod -R a+rX the program's directory`,
      );
    }
    readableUrl = url;
  };
}

function canRead(url: string): boolean {
  try {
    Deno.openSync(fileURLToPath(url)).close();
    return true;
  } catch {
    return false;
  }
}
