/**
 * Finds the setting that a mistyped name in a node's configuration was meant to be. suggestions.ts does the same for
 * `ctl config set`, which accepts different names.
 *
 * @module
 */
import { editDistance, maxSuggestionDistance } from "../../../base/mod.ts";
import { ALL_SETTING_NAMES, keyOfSetting } from "./setting_names.ts";

/** An alias is suggested only if no canonical name is equally close. */
const ALIAS_PENALTY = 0.5;
/** Small enough that the distance between full names only breaks ties between equally close keys. */
const TIE_BREAK_DIVISOR = 1000;

/**
 * Suggests a setting for an unknown name in a node's configuration; null if none is close. The right key in the wrong
 * section matches too, and then the most similar section wins. An alias is returned as `alias (section.key)`.
 */
export function suggestSettingName(name: string): string | null {
  let best: { suggestion: string; score: number } | null = null;
  const key = keyOfSetting(name);
  for (const [known, target] of ALL_SETTING_NAMES) {
    if (target.kind !== "setting") continue;
    const nameDistance = editDistance(name, known);
    const distance = Math.min(nameDistance, editDistance(key, keyOfSetting(known)));
    if (distance > maxSuggestionDistance(key)) continue;

    // The lowest score wins.
    const canonical = target.setting.name;
    const isAlias = known !== canonical;
    const score = distance + nameDistance / TIE_BREAK_DIVISOR + (isAlias ? ALIAS_PENALTY : 0);
    if (best !== null && best.score <= score) continue;
    best = { suggestion: isAlias ? `${known} (${canonical})` : canonical, score };
  }
  return best?.suggestion ?? null;
}
