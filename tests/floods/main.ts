/**
 * A stranger of one address: plays a flood, and writes how many connections it had.
 *
 * @module
 */
import { present } from "../../base/mod.ts";
import {
  FLOODS,
  type FloodSize,
  type FloodTarget,
  playFlood,
} from "./floods.ts";

/** What the program is told. */
export interface FloodArguments extends FloodSize {
  readonly name: string;
  readonly target: FloodTarget;
}

if (import.meta.main) {
  const { name, target, ...size }: FloodArguments = JSON.parse(
    Deno.args[0] ?? "",
  );
  const flood = present(FLOODS.find((one) => one.name === name), name);
  const count = await playFlood(flood, target, size);
  await Deno.stdout.write(new TextEncoder().encode(String(count)));
}
