/**
 * The program `pgraft`.
 *
 * @module
 */
import { ownProgramName } from "./base/mod.ts";
import { main, systemIo } from "./cli/mod.ts";

if (import.meta.main) Deno.exit(await main(Deno.args, systemIo(), ownProgramName()));
