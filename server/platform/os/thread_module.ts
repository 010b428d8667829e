import { closeSync, openSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { BUNDLE_FLAGS } from "../../../base/mod.ts";

const OWN_URL = import.meta.url;
const IS_SOURCE = OWN_URL.endsWith(".ts");

/** Whether this is one of the parts into which the bundle is split for `ctl`. They are in a folder of their own. */
const IS_CTL_PART = /\/ctl\/(?!pgraft\.js$)[^/]+\.js$/.test(OWN_URL);

/** The directory that contains all of the program's modules. */
const PROGRAM_ROOT = new URL(IS_SOURCE ? "../../../" : IS_CTL_PART ? "../" : "./", OWN_URL).href;

/** Where this process can read that directory. */
let readableRoot = PROGRAM_ROOT;

/** The module of the router's threads. Each thread keeps its own copy of the code, so it has a bundle of its own. */
export const THREAD_MODULE = { source: "server/router/loop/worker.ts", bundle: "router.js" } as const;

/** A backup worker would need half a second to load the whole program. */
export const WORKER_MODULE = { source: "server/backup/worker_main.ts", bundle: "worker.js" } as const;

/** Where a module is that has a bundle of its own. */
export function moduleUrl(module: { readonly source: string; readonly bundle: string }): string {
  return readableRoot + module[IS_SOURCE ? "source" : "bundle"];
}

export function threadModuleUrl(): string {
  return moduleUrl(THREAD_MODULE);
}

/**
 * Keeps the thread module readable across a change of user. A thread loads the module when it starts, and it may be in
 * a directory that only root can enter, such as /root.
 *
 * @returns A function to call as the new user. It selects a readable path.
 */
export function keepThreadModuleReadable(): () => void {
  if (Deno.build.standalone || !OWN_URL.startsWith("file:")) return () => {};
  const directory = openSync(fileURLToPath(PROGRAM_ROOT), "r");
  return () => {
    if (canRead(OWN_URL)) return closeSync(directory);
    readableRoot = `file:///proc/self/fd/${directory}/`;
    if (canRead(OWN_URL.replace(PROGRAM_ROOT, readableRoot))) return;
    throw new Error(
      `The user as which pgraft runs can't read its program, ${
        fileURLToPath(OWN_URL)
      }: chmod -R a+rX the program's directory`,
    );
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

/** The command line that starts a backup worker; null if these modules run in another program, such as a test. */
export function programCommand(): readonly string[] | null {
  if (Deno.build.standalone) return [Deno.execPath()];
  const main = Deno.mainModule;
  if (!main.startsWith("file:") || IS_SOURCE && main !== `${PROGRAM_ROOT}main.ts`) return null;
  const script = fileURLToPath(main).replace(/(?<=\/)(?:pgraft|ctl\/main)\.js$/, WORKER_MODULE.bundle);
  return [Deno.execPath(), "run", ...IS_SOURCE ? ["-A", "--cached-only"] : BUNDLE_FLAGS, script];
}
