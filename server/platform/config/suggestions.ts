/**
 * Suggests what the operator may have meant by a setting name that is mistyped, or not valid where it was used.
 *
 * @module
 */
import { didYouMean, editDistance, findNearestWord, maxSuggestionDistance } from "../../../base/mod.ts";
import { HBA_PREFIX } from "./sections/hba.ts";
import { ALL_SETTING_NAMES, keyOfSetting, lookUpSettingName } from "./setting_names.ts";
import { CONFIG_SECTIONS } from "./settings.ts";
import { ROUTER_PARAMETERS, SETTABLE_NAMES } from "./shared_settings.ts";

/** An alias is suggested only if no canonical name is equally close. */
const ALIAS_PENALTY = 0.5;
/** Small enough that the distance between full names only breaks ties between equally close keys. */
const TIE_BREAK_DIVISOR = 1000;

/**
 * Suggests a known name for a mistyped one. The right key in the wrong section matches; the most similar section wins.
 */
export function suggestSettingName(name: string): string | null {
  let best: { suggestion: string; score: number } | null = null;
  const key = keyOfSetting(name);
  for (const [known, target] of ALL_SETTING_NAMES) {
    if (target.kind !== "setting") continue;
    const nameDistance = editDistance(name, known);
    const distance = Math.min(nameDistance, editDistance(key, keyOfSetting(known)));
    if (distance > maxSuggestionDistance(key)) continue;
    const canonical = target.setting.name;
    const score = distance + nameDistance / TIE_BREAK_DIVISOR + (known === canonical ? 0 : ALIAS_PENALTY);
    if (best !== null && best.score <= score) continue;
    best = { suggestion: known === canonical ? canonical : `${known} (${canonical})`, score };
  }
  return best?.suggestion ?? null;
}

/**
 * Explains why a dotted name must not be set as a PostgreSQL parameter; null for a custom one such as `app.tenant`.
 * PostgreSQL accepts any dotted name, so a mistyped pgraft setting would silently have no effect.
 */
export function whyInvalidParameterName(name: string): string | null {
  const [, section = "", key = ""] = /^([^.]+)\.(.+)$/.exec(name) ?? [];
  if (section === "" || ROUTER_PARAMETERS.includes(name)) return null;
  if (section !== "pgraft" && !Object.hasOwn(CONFIG_SECTIONS, section)) {
    const suggestion = SETTABLE_NAMES.find((candidate) =>
      candidate.endsWith(`.${key}`) && editDistance(candidate, name) <= 1
    );
    return suggestion ? `${name} would do nothing${didYouMean(suggestion)}` : null;
  }

  return describeMisusedName(name);
}

/** Says what to write instead of a name that is in one of pgraft's sections, but cannot be set for the cluster. */
function describeMisusedName(name: string): string {
  const target = lookUpSettingName(name, name);
  if (target === null) return `${name} is no setting of pgraft${didYouMean(findNearestSetting(name))}`;
  switch (target.kind) {
    case "removed":
      return target.message;
    case "inert":
      return `${name} has no meaning here: ${target.reason}`;
    case "free": {
      const prefix = target.section.name === "postgresql.hba" ? HBA_PREFIX : "";
      return `Write ${prefix}${target.key} instead of ${name}`;
    }
    case "setting": {
      const { setting } = target;
      const settable = SETTABLE_NAMES.find((candidate) => [candidate, `cluster.${candidate}`].includes(setting.name));
      if (settable) return `Write ${settable} instead of ${name}`;
      return `${name} is each node's own: set ${setting.definition.key} in [${setting.section}] of its file, and restart pgraft there`;
    }
  }
}

/** The nearest of the settable names and of `others`. A name's section may be missing or wrong. */
export function findNearestSetting(name: string, others: readonly string[] = []): string | null {
  const keyOf = (candidate: string): string => candidate.slice(candidate.indexOf(".") + 1);
  const candidates = [...others, ...SETTABLE_NAMES];
  const key = findNearestWord(keyOf(name), candidates.map(keyOf));
  const matches = candidates.filter((candidate) => keyOf(candidate) === key);
  return findNearestWord(name, matches) ?? matches[0] ?? null;
}
