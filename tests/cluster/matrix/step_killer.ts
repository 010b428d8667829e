/**
 * Preloaded into a node that logs at level debug. While the file in its URL's query names this node, it counts the
 * agent's steps, and kills the server, the agent or both after one of them. It then replaces the order by that step.
 *
 * @module
 */
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { sendSignal } from "../../../base/mod.ts";
import { pidsInDirectory } from "../../kits/postgres/processes.ts";

export type Victim = "the server" | "the agent" | "both";

/** The content of the file. */
export type KillOrder = {
  readonly name: string;
  readonly dataDir: string;
  readonly step: number;
  readonly victim: Victim;
} | {
  readonly killedAfter: string;
};

/** The renames by which a rewind and a clone change the data directory. */
const RENAME = /\/pg(?:\.pgraft-old|\.rewinding)?$/;

/** The log messages that count as steps. */
const STEP_MESSAGES = new RegExp(
  "code=step_completed step=\\w+|code=promotion_completed|code=test_commit_confirmed|code=rewind_started|" +
    "code=diverged_wal_discarded|code=rewind_completed|code=clone_started|code=clone_completed",
  "g",
);

const file = new URL(import.meta.url).searchParams.get("file");
let counted = { order: "", steps: new Set<string>() };

/** Counts a distinct step of the ordered node, and kills the victim once the ordered number is reached. */
function countStep(file: string, what: string, isOwn: (node: { name: string; dataDir: string }) => boolean): void {
  const text = existsSync(file) ? readFileSync(file, "utf8") : "";
  const order: KillOrder | null = text === "" ? null : JSON.parse(text);
  if (!order || !("dataDir" in order) || !isOwn(order)) return;

  if (counted.order !== text) counted = { order: text, steps: new Set() };
  if (counted.steps.add(what).size < order.step) return;

  writeFileSync(file, JSON.stringify({ killedAfter: what }));
  if (order.victim !== "the agent") { for (const pid of pidsInDirectory(order.dataDir)) sendSignal(pid, "SIGKILL"); }
  if (order.victim !== "the server") sendSignal(Deno.pid, "SIGKILL");
}

if (file !== null) {
  const { stderr, rename } = Deno;
  const write = stderr.write.bind(stderr);
  stderr.write = (bytes) => {
    const text = new TextDecoder().decode(bytes);
    for (const [what] of text.matchAll(STEP_MESSAGES)) {
      countStep(file, what, ({ name }) => text.includes(` ${name} postgresql: `));
    }
    return write(bytes);
  };

  Reflect.set(Deno, "rename", async (from: string, to: string) => {
    await rename(from, to);
    const [name] = RENAME.exec(to) ?? [];
    if (name) countStep(file, `the rename to ${name}`, ({ dataDir }) => to.startsWith(dataDir));
  });
}
