import { type Clock, pause } from "../../base/mod.ts";
import { readTls } from "../../pg/instance/mod.ts";
import type { RouterCertificates } from "./loop/mod.ts";

const CHECK_MS = 5000;

/**
 * Calls `onChange` for PostgreSQL's certificates, and again whenever they are renewed. Files that can't be used are
 * passed over: the agent reports them, and PostgreSQL keeps the former ones too.
 */
export async function watchCertificates(
  files: RouterCertificates,
  { clock, signal, onChange }: {
    readonly clock: Clock;
    readonly signal: AbortSignal;
    readonly onChange: () => void;
  },
): Promise<void> {
  for (let known = ""; !signal.aborted; await pause(clock, CHECK_MS, signal)) {
    const found = await readTls(files).then(JSON.stringify, () => known);
    if (found !== known) onChange();
    known = found;
  }
}
