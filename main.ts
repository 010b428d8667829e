/**
 * The program `pgraft`.
 *
 * @module
 */
import { ignoreDebuggerSignal, ownProgramName } from "./base/mod.ts";
import { main, systemIo } from "./cli/mod.ts";

if (import.meta.main) {
  ignoreDebuggerSignal();
  Deno.exit(await main(Deno.args, systemIo(), ownProgramName()));
}
