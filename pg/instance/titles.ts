/**
 * What the titles of a server's processes tell. They are there when every query blocks (R37).
 *
 * @module
 */
import { readProcessStat } from "../../base/mod.ts";
import { pidsIn, titleOf } from "./processes.ts";

/** A client's title has its address. The rest of it, role and database, may read like a helper's. */
export const CLIENT_ADDRESS = /\(\d+\)|\[local\]/;

/** A backend that waits for a lock on a catalog before its session has begun. */
const LOCKED_LOGIN =
  /(?:\(\d+\)|\[local\]) (?:authentication|startup) waiting$/;

/** A process of the server. */
export interface TitledProcess {
  readonly pid: number;
  readonly title: string;
}

/** Lists the processes of the server in a data directory. */
export function listTitles(dataDir: string): TitledProcess[] {
  return pidsIn(dataDir).map((pid) => ({ pid, title: titleOf(pid) }));
}

/** The helper processes of one kind. */
export function helpersAmong(
  processes: readonly TitledProcess[],
  kind: "startup" | "walreceiver",
): TitledProcess[] {
  const pattern = new RegExp(`^postgres: (?:.*: )?${kind}(?: |$)`);
  return processes.filter(({ title }) =>
    pattern.test(title) && !CLIENT_ADDRESS.test(title)
  );
}

/** The postmaster's children that serve a client, or are too young to have a title. */
export function clientsOf(
  dataDir: string,
  postmaster: number,
): TitledProcess[] {
  return listTitles(dataDir).filter(({ pid, title }) =>
    (CLIENT_ADDRESS.test(title) || !title.startsWith("postgres: ")) &&
    readProcessStat(pid)?.parent === postmaster
  );
}

/** Whether a login of a role to a database waits for a lock. */
export function isLoginLocked(
  dataDir: string,
  user: string,
  database: string,
): boolean {
  return listTitles(dataDir).some(({ title }) =>
    title.includes(` ${user} ${database} `) && LOCKED_LOGIN.test(title)
  );
}
