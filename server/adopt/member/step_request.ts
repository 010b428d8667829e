/**
 * `pgraft adopt-step`: validates one request of the coordinator, and runs its step on this machine.
 *
 * @module
 */
import * as v from "valibot";
import { messageOf } from "../../../base/mod.ts";
import { STEP_MESSAGES, type StepName, type StepOutput } from "../messages.ts";
import { STEP_REQUEST } from "../step_process.ts";
import { AdoptionFiles } from "./record.ts";
import type { StepContext } from "./step_guards.ts";
import { MEMBER_STEPS } from "./steps.ts";

/** Runs a request from `connectMembers`, and returns the response as a line of JSON. Errors are returned in it. */
export async function handleStepRequest(
  request: string,
  ownVersion: string,
  loadParts: StepContext["loadParts"],
): Promise<string> {
  try {
    const { version, directory, step, input } = v.parse(STEP_REQUEST, JSON.parse(request));
    if (version !== ownVersion || !isStepName(step)) {
      throw new Error(`Version mismatch: this node has pgraft ${ownVersion}. Install version ${version} on all nodes`);
    }
    return JSON.stringify({ output: await runStep(step, input, { files: new AdoptionFiles(directory), loadParts }) });
  } catch (error) {
    return JSON.stringify({ error: messageOf(error) });
  }
}

function isStepName(name: string): name is StepName {
  return Object.hasOwn(STEP_MESSAGES, name);
}

function runStep<N extends StepName>(step: N, input: unknown, context: StepContext): Promise<StepOutput<N>> {
  return MEMBER_STEPS[step](v.parse(STEP_MESSAGES[step].input, input), context);
}
