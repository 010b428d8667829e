/** systemd's units: the one that ran PostgreSQL so far, and pgraft's own. */
import { dirname } from "node:path";
import { pathExists } from "../../base/mod.ts";
import { DEFAULT_CONFIG_FILE } from "../platform/config/sources.ts";
import { runOnMember } from "./machine.ts";

export const OWN_SERVICE = "pgraft.service";

/** A unit, and whether it started at boot before the adoption. */
interface FormerUnit {
  readonly service: string;
  readonly isEnabled: boolean;
}

export function systemctl(...args: readonly string[]): Promise<string> {
  return runOnMember("systemctl", args);
}

export async function showUnit(unit: string): Promise<Partial<Record<string, string>>> {
  const text = await systemctl("show", unit);
  return Object.fromEntries([...text.matchAll(/^(\w+)=(.*)$/gm)].map(([, name, value]) => [name, value]));
}

/** Whether systemd runs the node that has its configuration in a directory. */
export async function isOwnService(directory: string): Promise<boolean> {
  return directory === dirname(DEFAULT_CONFIG_FILE) && await pathExists("/run/systemd/system");
}

/** Says why pgraft's service could not run a database with these directories. */
export async function ownServiceProblems(user: string, directories: readonly string[]): Promise<string[]> {
  const unit = await showUnit(OWN_SERVICE);
  if (unit.LoadState !== "loaded") return [`${OWN_SERVICE} is missing or masked: install pgraft's package`];
  const shielded = { ProtectHome: /^\/(home|root)\//, ProtectSystem: /^\/(usr|etc)\// };
  return [
    (unit.MainPID !== "0" || unit.UnitFileState === "enabled") &&
    `${OWN_SERVICE} runs or is enabled: systemctl disable --now pgraft`,
    unit.User !== user && `PostgreSQL runs as ${user}: set User=${user} with systemctl edit pgraft`,
    ...Object.entries(shielded).filter(([name]) => unit[name] !== "no").flatMap(([name, paths]) =>
      directories.filter((path) => paths.test(path)).map((path) =>
        `${OWN_SERVICE} may not write ${path}: set ${name}=no with systemctl edit pgraft`
      )
    ),
  ].filter((problem) => problem !== false);
}

/** Stops a unit so that no reboot starts it. */
export async function disableUnit({ service }: FormerUnit): Promise<void> {
  await systemctl("disable", service);
  // Masking also stops packages and other units from starting it. A unit whose file is in /etc cannot be masked.
  const { FragmentPath, Id } = await showUnit(service);
  await systemctl("stop", service);
  if (FragmentPath !== `/etc/systemd/system/${Id}`) await systemctl("mask", service);
  await runOnMember("sync", ["--file-system", "/etc/systemd/system"]);
  const { MainPID, UnitFileState, WantedBy, RequiredBy } = await showUnit(service);
  const isOff = UnitFileState === "masked" || !(WantedBy || RequiredBy);
  if (MainPID === "0" && isOff) return;
  throw new Error(
    `${service} still runs, or another unit would start it: see systemctl list-dependencies --reverse ${service}`,
  );
}

/** Undoes {@linkcode disableUnit}. */
export async function enableUnit({ service, isEnabled }: FormerUnit): Promise<void> {
  await systemctl("unmask", service);
  if (isEnabled) await systemctl("enable", service);
  await systemctl("start", service);
}
