/**
 * Inspects and controls the systemd units of an adoption: the one that has run PostgreSQL so far, and pgraft's.
 *
 * @module
 */
import { dirname } from "node:path";
import { pathExists } from "../../../base/mod.ts";
import { DEFAULT_CONFIG_FILE } from "../../platform/config/sources.ts";
import { runOnMember } from "./machine.ts";

export const PGRAFT_SERVICE = "pgraft.service";

/** systemd's sandboxing options, and the paths that each makes unwritable. */
const PROTECTED_PATHS = { ProtectHome: /^\/(home|root)\//, ProtectSystem: /^\/(usr|etc)\// };

/** A unit, and whether it started at boot before the adoption. */
interface FormerUnit {
  readonly service: string;
  readonly isEnabled: boolean;
}

/** Runs systemctl and returns its output. Throws if it fails. */
export function systemctl(...args: readonly string[]): Promise<string> {
  return runOnMember("systemctl", args);
}

/** Returns a unit's properties by name. */
export async function showUnit(unit: string): Promise<Partial<Record<string, string>>> {
  const text = await systemctl("show", unit);
  return Object.fromEntries([...text.matchAll(/^(\w+)=(.*)$/gm)].map(([, name, value]) => [name, value]));
}

/** Whether pgraft's service runs the node whose configuration is in `directory`. */
export async function usesPgraftService(directory: string): Promise<boolean> {
  return directory === dirname(DEFAULT_CONFIG_FILE) && await pathExists("/run/systemd/system");
}

/** Lists what would keep pgraft's service from running a database as `user` in these directories. */
export async function pgraftServiceProblems(user: string, directories: readonly string[]): Promise<string[]> {
  const unit = await showUnit(PGRAFT_SERVICE);
  if (unit.LoadState !== "loaded") return [`${PGRAFT_SERVICE} is missing or masked. Install the pgraft package`];

  const problems: string[] = [];
  if (unit.MainPID !== "0" || unit.UnitFileState === "enabled") {
    problems.push(`${PGRAFT_SERVICE} is already running or enabled. Run systemctl disable --now pgraft`);
  }
  if (unit.User !== user) problems.push(`PostgreSQL runs as ${user}: set User=${user} with systemctl edit pgraft`);
  for (const [option, pattern] of Object.entries(PROTECTED_PATHS)) {
    if (unit[option] === "no") continue;
    for (const path of directories.filter((directory) => pattern.test(directory))) {
      problems.push(
        `${PGRAFT_SERVICE} is not allowed to write to ${path}. Set ${option}=no with systemctl edit pgraft`,
      );
    }
  }
  return problems;
}

/** Stops and disables a unit durably. Throws if a reboot could still start it. */
export async function disableUnit({ service }: FormerUnit): Promise<void> {
  await systemctl("disable", service);
  const { FragmentPath, Id } = await showUnit(service);
  await systemctl("stop", service);
  // Masking also stops packages and other units from starting it. A unit whose file is in /etc cannot be masked.
  if (FragmentPath !== `/etc/systemd/system/${Id}`) await systemctl("mask", service);
  // Flush the changed links, so that a power failure cannot enable the unit again.
  await runOnMember("sync", ["--file-system", "/etc/systemd/system"]);

  const { MainPID, UnitFileState, WantedBy, RequiredBy } = await showUnit(service);
  const isStopped = MainPID === "0";
  const hasDependents = Boolean(WantedBy || RequiredBy);
  const mayStartAtBoot = hasDependents && UnitFileState !== "masked";
  if (isStopped && !mayStartAtBoot) return;
  throw new Error(
    `${service} is still running, or another unit would start it. ` +
      `Check systemctl list-dependencies --reverse ${service}`,
  );
}

/** Undoes {@linkcode disableUnit}. */
export async function enableUnit({ service, isEnabled }: FormerUnit): Promise<void> {
  await systemctl("unmask", service);
  if (isEnabled) await systemctl("enable", service);
  await systemctl("start", service);
}
