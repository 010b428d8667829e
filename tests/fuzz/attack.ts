/**
 * Fuzzes one target and reports progress on stdout. Runs as a separate process, so that the parent can detect a crash
 * or a hang.
 *
 * @module
 */
import { print } from "../kits/base/print.ts";
import { type FuzzFailure, runInputs } from "./run.ts";
import { TARGETS } from "./targets.ts";

/** The process's argument, passed as JSON. */
export interface AttackOptions {
  readonly target: string;
  readonly seed: number;
  readonly inputs: number;
  readonly minutes: number;
}

/** An event printed as one line of JSON. */
export type AttackEvent =
  /** The batch that begins with this seed is next. */
  | { readonly kind: "batch"; readonly seed: number }
  | {
    readonly kind: "end";
    readonly taken: number;
    readonly failure: Omit<FuzzFailure, "input"> & { readonly input: string | null } | null;
  };

function tell(news: AttackEvent): void {
  print(JSON.stringify(news));
}

async function attack({ target: name, seed, inputs, minutes }: AttackOptions): Promise<void> {
  const open = TARGETS.get(name);
  if (!open) throw new Error(`There is no target ${name}`);
  await using target = await open();
  const { taken, failure } = await runInputs({
    target,
    seed,
    inputs,
    untilMs: performance.now() + minutes * 60_000,
    onBatch: (seed) => tell({ kind: "batch", seed }),
  });
  const input = failure?.input?.toBase64() ?? null;
  tell({ kind: "end", taken, failure: failure && { ...failure, input } });
}

if (import.meta.main) {
  await attack(JSON.parse(Deno.args[0] ?? ""));
  // A failure may have leaked a resource that would keep the process alive.
  Deno.exit();
}
