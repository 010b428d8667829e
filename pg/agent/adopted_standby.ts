import { dirname } from "node:path";
import { randomIdentity, syncPath, systemRandom } from "../../base/mod.ts";
import type { Instance, ShutdownCheckpoint } from "../instance/mod.ts";
import { EMPTY_DURABLE_STATE, patchDurableState } from "../policy/mod.ts";
import { isManaged, saveDurableState } from "./durable_state_store.ts";

/**
 * Makes a standby's data the copy of a node that has never run. It holds exactly the WAL from which the adopted primary
 * starts epoch 1, so it gets the state of a clone in that epoch. It cannot found the cluster, and counts for nothing
 * until it is registered (R3). Does nothing for a node that has a state.
 *
 * @param instance The stopped standby.
 * @param directory The directory of the agent's durable state.
 * @param end Where the primary has stopped. Nothing but its adoption may start it again.
 */
export async function keepAdoptedStandby(
  instance: Instance,
  directory: string,
  end: ShutdownCheckpoint,
): Promise<void> {
  if (await isManaged(directory)) return;
  await instance.adoptStandby(end, { isDryRun: false });
  const incarnation = randomIdentity(systemRandom());
  await instance.writeMark(String(incarnation));
  await Deno.mkdir(directory, { recursive: true, mode: 0o700 });
  await syncPath(dirname(directory));
  await saveDurableState(
    directory,
    patchDurableState(EMPTY_DURABLE_STATE, { incarnation, epoch: 1 }),
  );
}
