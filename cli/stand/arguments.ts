import type { StandMachine } from "./machine.ts";
import type { Stand } from "./stand.ts";
import { StandRefusal } from "./system.ts";

/** A command of the prompt and of scripts. */
export interface StandCommand {
  /** The name, then the short forms. */
  readonly names: readonly string[];
  readonly usage: string;
  readonly help: string;
  readonly run: (
    stand: Stand,
    words: readonly string[],
  ) => Promise<unknown> | void;
}

function idsOf(
  { machines, roles }: Stand,
  word: string,
): (number | undefined)[] {
  const all = machines.map(({ id }) => id);
  const standbys = all.filter((id) => id !== roles.primary?.id);
  if (word === "all") return all;
  if (word === "standbys") return standbys;
  if (word === "primary") return [roles.primary?.id];
  if (word === "leader") return [roles.leader_id];
  const standby = /^standby(\d?)$/.exec(word);
  return [standby ? standbys[Number(standby[1] || 1) - 1] : Number(word)];
}

/** Finds the machines that words name, or else those that `fallback` names. */
export function machinesNamed(
  stand: Stand,
  words: readonly string[],
  fallback = "primary",
): StandMachine[] {
  const names = (words.length > 0 ? words : [fallback]).flatMap((word) =>
    word.toLowerCase().split(",")
  );
  return [
    ...new Set(names.flatMap((name) =>
      idsOf(stand, name).map((id) => {
        const machine = stand.machines.find((one) => one.id === id);
        if (machine) return machine;
        throw new StandRefusal(
          `There is no node "${name}"; name 1 to ${stand.machines.length}, primary, leader, standby1, standbys or all`,
        );
      })
    )),
  ];
}

/** Parses a whole number within bounds. */
export function numberArgument(
  word: string | undefined,
  what: string,
  min: number,
  max: number,
): number {
  const value = /^[+-]?\d+$/.test(word ?? "") ? Number(word) : NaN;
  if (value >= min && value <= max) return value;
  throw new StandRefusal(`Give ${what} first, from ${min} to ${max}`);
}
