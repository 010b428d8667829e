/**
 * Suggests what the operator may have meant by a name that `ctl config set` cannot accept.
 *
 * @module
 */
import { didYouMean, editDistance, findNearestWord } from "../../../base/mod.ts";
import { HBA_PREFIX } from "./sections/hba.ts";
import { lookUpSettingName } from "./setting_names.ts";
import { CONFIG_SECTIONS } from "./settings.ts";
import { ROUTER_PARAMETERS, SETTABLE_NAMES } from "./shared_settings.ts";

/**
 * Explains why a dotted name must not be set as a PostgreSQL parameter; null for a custom one such as `app.tenant`.
 * PostgreSQL accepts any dotted name, so a mistyped pgraft setting would silently have no effect.
 */
export function whyInvalidParameterName(name: string): string | null {
  const [, section = "", key = ""] = /^([^.]+)\.(.+)$/.exec(name) ?? [];
  if (section === "" || ROUTER_PARAMETERS.includes(name)) return null;

  const isPgraftSection = section === "pgraft" || Object.hasOwn(CONFIG_SECTIONS, section);
  if (isPgraftSection) return describeMisusedName(name);

  // Any other prefix may belong to an application or an extension. Refuse it only if the key is one of pgraft's and
  // the section is one edit away, as in `ruter.max_lag`.
  const suggestion = SETTABLE_NAMES.find((candidate) =>
    candidate.endsWith(`.${key}`) && editDistance(candidate, name) <= 1
  );
  return suggestion ? `${name} would have no effect${didYouMean(suggestion)}` : null;
}

/** Says what to write instead of a name that is in one of pgraft's sections, but cannot be set for the cluster. */
function describeMisusedName(name: string): string {
  const target = lookUpSettingName(name, name);
  if (target === null) return `${name} is not a pgraft setting${didYouMean(findNearestSetting(name))}`;
  switch (target.kind) {
    case "inert":
      return `${name} has no effect: ${target.reason}`;
    case "free": {
      const prefix = target.section.name === "postgresql.hba" ? HBA_PREFIX : "";
      return `Use ${prefix}${target.key} instead of ${name}`;
    }
    case "setting": {
      const { setting } = target;
      // `ctl config set` takes the settings of `[cluster]` without their section.
      const settable = SETTABLE_NAMES.find((candidate) => [candidate, `cluster.${candidate}`].includes(setting.name));
      if (settable) return `Use ${settable} instead of ${name}`;
      return `${name} is a per-node setting: set ${setting.definition.key} in [${setting.section}] of the node's configuration file, and restart pgraft on that node`;
    }
  }
}

/** The nearest of the settable names and of `others`. A name's section may be missing or wrong. */
export function findNearestSetting(name: string, others: readonly string[] = []): string | null {
  const keyOf = (candidate: string): string => candidate.slice(candidate.indexOf(".") + 1);
  const candidates = [...others, ...SETTABLE_NAMES];
  // Find the nearest key first. If several sections have it, the full name decides.
  const key = findNearestWord(keyOf(name), candidates.map(keyOf));
  const matches = candidates.filter((candidate) => keyOf(candidate) === key);
  return findNearestWord(name, matches) ?? matches[0] ?? null;
}
