/**
 * `deno task sim --search [NAME…]` tries every order of events within bounds, on the real reducer and the leader's real
 * choice of a winner. docs/internals/simulator.md says what is left out.
 *
 * @module
 */
import { print } from "../../kits/base/print.ts";
import { type Bounds, search } from "./search.ts";

const BASE = { failovers: 2, writes: 1, rules: 0, clones: 0, damages: 0, start: "majority", unsteady: 1 } as const;

const SEARCHES: Readonly<Record<string, Bounds>> = {
  small_clone: { ...BASE, members: 3, clones: 1 },
  small_damage: { ...BASE, members: 3, damages: 1 },
  small_rules: { ...BASE, members: 3, failovers: 1, rules: 1, start: "any" },
  small_five: { ...BASE, members: 5, writes: 2, unsteady: 0, failovers: 1 },
  three_failovers: { ...BASE, members: 3, failovers: 3 },
  three_faults: { ...BASE, members: 3, writes: 2, clones: 1, damages: 1, unsteady: 3 },
  three_rules: { ...BASE, members: 3, rules: 1, clones: 1, unsteady: 0 },
  three_changes: { ...BASE, members: 3, failovers: 1, rules: 2, start: "any" },
  four_damage: { ...BASE, members: 4, damages: 1 },
  five_damage: { ...BASE, members: 5, damages: 1, unsteady: 0 },
  five_clone: { ...BASE, members: 5, clones: 1, unsteady: 0 },
  five_rules: { ...BASE, members: 5, failovers: 1, rules: 1, start: "any", unsteady: 0 },
};

/** Runs the searches whose names begin with one of the arguments, or all. Returns the exit code. */
export function runSearch(args: string[]): number {
  const wanted = args.filter((arg) => arg !== "--search");
  const names = Object.keys(SEARCHES);
  if (!wanted.every((start) => names.some((name) => name.startsWith(start)))) {
    print(`The searches are ${names.join(", ")}`);
    return 2;
  }
  for (const [name, bounds] of Object.entries(SEARCHES)) {
    if (wanted.length > 0 && !wanted.some((start) => name.startsWith(start))) continue;
    const { states, violation, trace } = search(bounds);
    print(`Search ${name}: ${states} states`);
    if (violation === null) continue;
    print([`Violation: ${violation}`, "Each node's WAL, with a record's epoch as its digit:", ...trace].join("\n"));
    return 1;
  }
  return 0;
}

if (import.meta.main) Deno.exitCode = runSearch(Deno.args);
