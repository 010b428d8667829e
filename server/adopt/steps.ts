import { loadConfiguration, readFileIfThere } from "../config/mod.ts";
import { checkHost, checkPortsAvailable } from "../node/mod.ts";
import { requireValidConfig } from "./machine.ts";
import { meetMembers } from "./meet.ts";
import type {
  StepInput,
  StepName,
  StepOutput,
  TakeoverRecord,
} from "./messages.ts";
import {
  confirmPatroniPause,
  pausePatroni,
  restorePatroni,
  resumePatroni,
} from "./patroni_steps.ts";
import {
  awaitFirstBarrier,
  keepPatroniStandby,
  stopPatroniPrimary,
  stopPatroniStandby,
  tidyAfterPatroni,
} from "./postgres_steps.ts";
import {
  decideOnce,
  loadWrittenConfig,
  lockTakeoverRecord,
  readTakeoverRecord,
  removeTakeoverFiles,
  writeTakeoverFiles,
} from "./record.ts";
import { checkMember, surveyMember } from "./survey.ts";
import { disablePatroni, enableOwnService } from "./systemd.ts";

type Attempt = { readonly id: string };
type Work<I, O> = (record: TakeoverRecord, input: I) => Promise<O>;

async function withRecord<O>(
  { id }: Attempt,
  run: (record: TakeoverRecord | null) => Promise<O>,
): Promise<O> {
  using _lock = await lockTakeoverRecord();
  const record = await readTakeoverRecord();
  return await run(record?.plan.id === id ? record : null);
}

/** A step forward must not arrive late, after this member has gone back. */
function forward<I extends Attempt, O>(
  work: Work<I, O>,
): (input: I) => Promise<O> {
  return (input) =>
    withRecord(input, async (record) => {
      if (
        record === null || await decideOnce(null) === "back"
      ) throw new Error("This attempt was undone");
      return await work(record, input);
    });
}

/** There is nothing to undo on a member that the attempt has not reached. */
function back(work: Work<Attempt, void>): (input: Attempt) => Promise<void> {
  return (input) =>
    withRecord(input, async (record) => {
      if (record === null) return;
      if (await decideOnce("back") !== "back") {
        throw new Error("The last step has begun, so there is no way back");
      }
      await work(record, input);
    });
}

/** What each step does on a member. */
export const MEMBER_STEPS: {
  readonly [N in StepName]: (input: StepInput<N>) => Promise<StepOutput<N>>;
} = {
  survey: surveyMember,
  check: checkMember,
  meet: meetMembers,
  prepare: async (input) => {
    await writeTakeoverFiles(input);
    const written = await loadConfiguration({
      args: [],
      env: {},
      readFile: readFileIfThere,
    });
    requireValidConfig(
      await checkHost(requireValidConfig(written), { withSecrets: true }),
    );
  },
  pause: forward(pausePatroni),
  confirmPause: forward(confirmPatroniPause),
  stopPatroni: forward(async ({ patroni }) => {
    await disablePatroni(patroni);
    checkPortsAvailable(await loadWrittenConfig());
  }),
  stopPrimary: forward(stopPatroniPrimary),
  stopStandby: forward((record, { end }) => stopPatroniStandby(record, end)),
  // The primary's record is written first and removed last, and only by an attempt that went back.
  decide: (input) =>
    withRecord(
      input,
      async (record) =>
        record === null ? "back" : await decideOnce(input.wanted),
    ),
  keepStandby: forward(async (record, { end }) => {
    await decideOnce(end);
    await keepPatroniStandby(record, end);
  }),
  start: forward(enableOwnService),
  awaitOpen: forward(awaitFirstBarrier),
  tidy: forward(tidyAfterPatroni),
  recall: readTakeoverRecord,
  restore: back(restorePatroni),
  resume: back(resumePatroni),
  forget: back(removeTakeoverFiles),
};
