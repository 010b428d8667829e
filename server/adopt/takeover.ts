import type { SettingTexts } from "../config/mod.ts";
import { finishTakeover, runTakeover, undoTakeover } from "./direct.ts";
import { planTakeover, type TakeoverDraft } from "./plan.ts";
import { askOverSsh } from "./remote.ts";

/** Options of {@linkcode createTakeover}. */
export interface TakeoverOptions {
  /** The SSH command, as a shell reads it. */
  readonly ssh: string;
  /** The version that all members must have. */
  readonly version: string;
  /** Shows progress, and never fails. */
  readonly say: (line: string) => Promise<void>;
  /** Leads back to Patroni, unless the last step has begun. */
  readonly signal: AbortSignal;
}

/** What `pgraft adopt` can do. The lines of an error say what failed, what is so now, and what to do. */
export interface Takeover {
  /** Checks all members and describes the plan. Nothing changes before `run`. */
  plan(
    service: string | null,
    given: SettingTexts,
  ): Promise<{ readonly text: string; run(): Promise<void> }>;
  undo(): Promise<void>;
  finish(): Promise<void>;
}

function formatDraft({ nodes, notes }: TakeoverDraft): string {
  return [
    "Members:",
    ...nodes.map(({ member: { name, host }, config: { settings } }, at) =>
      `  node ${settings["node.id"]}: ${name} (${host}), ${
        at === 0 ? "primary" : "standby"
      }, keeps ${settings["postgresql.data_dir"]}`
    ),
    "Not carried over:",
    ...notes.map((note) => `  ${note}`),
  ].join("\n");
}

/** Directs a takeover from this member. */
export function createTakeover(options: TakeoverOptions): Takeover {
  const ports = { ...options, ask: askOverSsh(options) };
  return {
    plan: async (service, given) => {
      const draft = await planTakeover(ports.ask, service, given);
      return { text: formatDraft(draft), run: () => runTakeover(ports, draft) };
    },
    undo: () => undoTakeover(ports),
    finish: () => finishTakeover(ports),
  };
}
