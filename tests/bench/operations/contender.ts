import type { WireAddress } from "../../kits/postgres/mod.ts";

/** What both contenders are set up with. */
export interface Setup {
  readonly members: number;
  readonly parameters: Readonly<Record<string, string>>;
  /** The parent of their directories. */
  readonly dir: string | undefined;
}

/** Servers with one primary, which pgraft or a script operates. Each operation returns once it is under way. */
export interface Contender extends AsyncDisposable {
  hosts(): WireAddress[];
  primaryPort(): Promise<number>;
  /** Kills all processes of the primary's machine, and returns when that was. */
  killPrimary(): Promise<number>;
  /** Starts that machine again. */
  rejoin(): Promise<void>;
  switchOver(): Promise<void>;
  killAll(): Promise<void>;
  /** Starts after `killAll`, and resolves when the database is back. */
  powerOn(): Promise<void>;
  /** Resolves when a standby's data is replaced. */
  clone(): Promise<void>;
  /** Resolves when nothing of the last operation is left to do. */
  settle(): Promise<void>;
  /** The steps of a span of time, drawn. */
  trace(startMs: number, lengthMs: number): string;
}
