/**
 * Carries out the actions of `pgraft adopt` through `server/adopt`. Each returns the final message for the operator.
 * This module is loaded on demand.
 *
 * The source is the PostgreSQL that is taken over. A draft is the result of the preflight checks: a plan, and whatever
 * blocks it. An attempt is the execution of a plan, which is recorded so that a later command can continue or undo it.
 *
 * @module
 */
import { messageOf, nullIfSystemError } from "../../../base/mod.ts";
import {
  type AdoptionOutcome,
  type AdoptionPorts,
  Attempt,
  cutOver,
  cutOverAt,
  PROCEDURES,
  readReplicaStatus,
  redraft,
} from "../../../server/adopt/coordinator/mod.ts";
import { formatDraft } from "../../../server/adopt/draft_text.ts";
import { type AdoptionDraft, draftAdoption } from "../../../server/adopt/plan.ts";
import type { AdoptionRequest } from "../../../server/adopt/request.ts";
import { connectMembers } from "../../../server/adopt/transport.ts";
import { CommandFailure } from "../../framework/failure.ts";
import type { Io } from "../../framework/io.ts";
import { confirmAction } from "../../framework/prompt.ts";
import { escapeLine, formatLines } from "../../framework/text.ts";
import { VERSION } from "../../framework/version.ts";
import { ADOPTION_CONSEQUENCES, formatAdoptionOutcome } from "./adopt_messages.ts";
import type { AdoptAction, AdoptOptions } from "./adopt_options.ts";

/** One invocation of `pgraft adopt`. */
interface AdoptContext {
  readonly options: AdoptOptions;
  readonly request: AdoptionRequest;
  readonly io: Io;
  readonly signal: AbortSignal;
}

/** Begins an adoption, or continues the one that is recorded on this machine. */
export async function runAdoptAction(action: AdoptAction, context: AdoptContext): Promise<string> {
  const ports = createPorts(context);
  if (action === "begin") return await beginAdoption(ports, context);

  const { options, request, io } = context;
  const describe = (outcome: AdoptionOutcome): string => formatAdoptionOutcome(outcome, request.directory, io);
  const { attempt, record } = await Attempt.load(ports);
  const procedure = PROCEDURES[attempt.plan.source];
  switch (action) {
    case "undo":
      return `${await procedure.undo(attempt)}.`;
    case "finish":
      return describe(await procedure.finish(attempt, options.at));
    case "status": {
      const { lines } = await readReplicaStatus(attempt);
      return formatLines(...lines).trimEnd();
    }
    case "cutOver": {
      // With --at the source is already down, so it cannot be checked again.
      if (options.at !== null) return describe(await cutOverAt(attempt, options.at));

      const draft = await runPreflightChecks(ports, io, () => redraft(attempt, record, request));
      if (options.dryRun) return "Preflight checks passed: the cutover can proceed. Nothing was changed.";
      return describe(await cutOver(attempt, draft));
    }
  }
}

async function beginAdoption(ports: AdoptionPorts, { options, request, io, signal }: AdoptContext): Promise<string> {
  const draft = await runPreflightChecks(ports, io, () => draftAdoption(ports.runStep, request));
  if (options.dryRun) return "Preflight checks passed: the server can be adopted. Nothing was changed.";
  if (!options.yes) await confirmAction(io, ADOPTION_CONSEQUENCES[draft.plan.source], signal);

  const outcome = await PROCEDURES[draft.plan.source].adopt(new Attempt(ports, draft.plan), draft, request.password);
  return formatAdoptionOutcome(outcome, request.directory, io);
}

/** Runs the checks and prints their result. Throws if they have found a blocker. */
async function runPreflightChecks(
  ports: AdoptionPorts,
  io: Io,
  check: () => Promise<AdoptionDraft>,
): Promise<AdoptionDraft> {
  await ports.say("Running preflight checks on all nodes");
  const draft = await check().catch((cause) => {
    if (cause instanceof CommandFailure) throw cause;
    throw new Error(`${messageOf(cause)}\nNothing was changed`, { cause });
  });

  await io.out(formatLines(...formatDraft(draft)));
  if (draft.blockers.length > 0) throw new Error([...draft.blockers, "Nothing was changed"].join("\n"));
  return draft;
}

/** Provides the adoption with its I/O: access to the members, and progress output that survives a closed terminal. */
function createPorts({ options, request, io, signal }: AdoptContext): AdoptionPorts {
  const { directory } = request;
  return {
    ...connectMembers({ ssh: options.ssh ?? "ssh", version: VERSION, directory, needsRoot: options.dir === null }),
    say: async (line) => {
      const time = io.now().toTimeString().slice(0, "HH:MM:SS".length);
      await io.err(`${time} ${escapeLine(line)}\n`).catch(nullIfSystemError);
    },
    signal,
  };
}
