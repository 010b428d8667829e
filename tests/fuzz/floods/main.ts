/**
 * Runs one flood and prints the number of connection attempts.
 *
 * @module
 */
import { present } from "../../../base/mod.ts";
import { printText } from "../../kits/base/print.ts";
import { FLOODS, type FloodSize, type FloodTarget, playFlood } from "./floods.ts";

/** The program's argument, passed as JSON. */
export interface FloodArguments extends FloodSize {
  readonly name: string;
  readonly target: FloodTarget;
}

if (import.meta.main) {
  const { name, target, ...size }: FloodArguments = JSON.parse(Deno.args[0] ?? "");
  const flood = present(FLOODS.find((one) => one.name === name), name);
  const count = await playFlood(flood, target, size);
  printText(String(count));
}
