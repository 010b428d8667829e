/**
 * Kills a node from the inside, right after one step of a promotion, a rewind or a clone. `kills_test.ts` preloads this
 * module into each node's pgraft process, the agent, which must log at level debug.
 *
 * The test and this module share a file, whose path is in this module's URL. The test writes an order into it. The node
 * that the order names counts its steps, which it recognizes by log messages and renames. After the ordered step, it
 * overwrites the order with that step's name, and kills the victim.
 *
 * @module
 */
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { sendSignal } from "../../../base/mod.ts";
import { pidsInDirectory } from "../../kits/postgres/processes.ts";

/** What is killed: PostgreSQL, the pgraft process, or both. */
export type Victim = "the server" | "the agent" | "both";

/** An order that has not been carried out yet. */
interface PendingOrder {
  /** The node's name, which identifies its log messages. */
  readonly name: string;
  /** The node's data directory, which identifies its renames and its PostgreSQL processes. */
  readonly dataDir: string;
  /** The number of the step to kill after, from 1. */
  readonly step: number;
  readonly victim: Victim;
}

/** The content of the shared file, unless it is empty: an order, or the step after which it was carried out. */
export type KillOrder = PendingOrder | { readonly killedAfter: string };

/** The renames by which a rewind and a clone change the data directory. */
const RENAME = /\/pg(?:\.pgraft-old|\.rewinding)?$/;

/** The log messages that count as steps. */
const STEP_MESSAGES = new RegExp(
  "code=step_completed step=\\w+|code=promotion_completed|code=test_commit_confirmed|code=rewind_started|" +
    "code=diverged_wal_discarded|code=rewind_completed|code=clone_started|code=clone_completed",
  "g",
);

/** The steps seen since the order, as text, last changed. A step that is repeated counts once. */
let counted = { order: "", steps: new Set<string>() };

function killVictim({ victim, dataDir }: PendingOrder): void {
  if (victim === "the server" || victim === "both") {
    for (const pid of pidsInDirectory(dataDir)) sendSignal(pid, "SIGKILL");
  }
  if (victim === "the agent" || victim === "both") sendSignal(Deno.pid, "SIGKILL");
}

/** Counts a step if the order is for this node, and carries the order out once its number is reached. */
function countStep(file: string, step: string, isForThisNode: (order: PendingOrder) => boolean): void {
  const text = existsSync(file) ? readFileSync(file, "utf8") : "";
  if (text === "") return;
  const order: KillOrder = JSON.parse(text);
  if ("killedAfter" in order || !isForThisNode(order)) return;

  if (counted.order !== text) counted = { order: text, steps: new Set() };
  counted.steps.add(step);
  if (counted.steps.size < order.step) return;

  writeFileSync(file, JSON.stringify({ killedAfter: step }));
  killVictim(order);
}

/** Intercepts the log, which goes to stderr. */
function countLoggedSteps(file: string): void {
  const write = Deno.stderr.write.bind(Deno.stderr);
  Deno.stderr.write = (bytes) => {
    const text = new TextDecoder().decode(bytes);
    for (const [step] of text.matchAll(STEP_MESSAGES)) {
      countStep(file, step, ({ name }) => text.includes(` ${name} postgresql: `));
    }
    return write(bytes);
  };
}

/** Intercepts `Deno.rename()`. */
function countRenames(file: string): void {
  const { rename } = Deno;
  Reflect.set(Deno, "rename", async (from: string, to: string) => {
    await rename(from, to);
    const [name] = RENAME.exec(to) ?? [];
    if (name) countStep(file, `the rename to ${name}`, ({ dataDir }) => to.startsWith(dataDir));
  });
}

const orderFile = new URL(import.meta.url).searchParams.get("file");
if (orderFile !== null) {
  countLoggedSteps(orderFile);
  countRenames(orderFile);
}
