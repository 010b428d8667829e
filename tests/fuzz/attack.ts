/**
 * Attacks one target, and says on its output how far it is: a process of its own, so that also its end
 * and its silence are seen.
 *
 * @module
 */
import { type FuzzFailure, runInputs } from "./run.ts";
import { TARGETS } from "./targets.ts";

/** What an attack is told on its command line, as JSON. */
export interface AttackOptions {
  readonly target: string;
  readonly seed: number;
  readonly inputs: number;
  readonly minutes: number;
}

/** What an attack says, a line of JSON each. */
export type AttackEvent =
  /** The batch that begins with this seed is next. */
  | { readonly kind: "batch"; readonly seed: number }
  | {
    readonly kind: "end";
    readonly taken: number;
    readonly failure:
      | Omit<FuzzFailure, "input"> & { readonly input: string | null }
      | null;
  };

function tell(news: AttackEvent): void {
  const line = new TextEncoder().encode(`${JSON.stringify(news)}\n`);
  for (let at = 0; at < line.length;) {
    at += Deno.stdout.writeSync(line.subarray(at));
  }
}

async function attack(
  { target: name, seed, inputs, minutes }: AttackOptions,
): Promise<void> {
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
  // A fault may have left something that would keep the process.
  Deno.exit();
}
