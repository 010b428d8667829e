import type { FreeSection } from "./free_sections.ts";
import {
  type ConfigLayer,
  type ConfigProblem,
  formatOrigin,
  type SettingAssignment,
  type SettingOrigin,
} from "./origin.ts";
import {
  type KnownSetting,
  lookUpSettingName,
  type NameTarget,
  suggestSettingName,
  type ValuePart,
} from "./setting_names.ts";
import { hasControlCharacter } from "./value_types.ts";

/** The unparsed value of a setting. */
export interface RawValue {
  /** The name or alias that the user wrote. */
  readonly name: string;
  readonly text: string;
  readonly origin: SettingOrigin;
  /** The precedence of the source; the higher wins. */
  readonly rank: number;
}

/** The raw input for one setting: the whole value, or host and port under legacy names. */
export type RawValueParts = Partial<Record<ValuePart, RawValue>>;

/** All raw settings, after precedence is applied and before parsing. */
export interface RawSettings {
  /** By the setting's name. */
  readonly settings: ReadonlyMap<string, RawValueParts>;
  /** By `section.key`, in the order of the sources. */
  readonly free: ReadonlyMap<
    FreeSection["name"],
    ReadonlyMap<string, RawValue>
  >;
  readonly errors: readonly ConfigProblem[];
  readonly warnings: readonly ConfigProblem[];
}

interface Collector {
  readonly settings: Map<string, RawValueParts>;
  readonly free: Map<FreeSection["name"], Map<string, RawValue>>;
  readonly errors: ConfigProblem[];
  readonly warnings: ConfigProblem[];
}

function conflict(
  given: RawValue,
  other: RawValue,
  name: string,
): ConfigProblem {
  const one = given.name === name ? name : `${given.name} (${name})`;
  const two = other.name === name ? "" : ` as ${other.name}`;
  return {
    origin: given.origin,
    message: `${one} is already set${two} at ${
      formatOrigin(other.origin)
    }; keep one of them`,
  };
}

/** Within one source, a whole value conflicts with its parts. */
function conflictingParts(part: ValuePart): readonly ValuePart[] {
  return part === "whole" ? ["whole", "host", "port"] : [part, "whole"];
}

function addSetting(
  collector: Collector,
  setting: KnownSetting,
  part: ValuePart,
  given: RawValue,
): void {
  const parts = collector.settings.get(setting.name) ?? {};
  for (const rival of conflictingParts(part)) {
    const other = parts[rival];
    if (other === undefined || other.rank < given.rank) continue;
    if (rival === part && other.text === given.text) continue;
    collector.errors.push(conflict(given, other, setting.name));
    return;
  }
  const kept = part === "whole" ? {} : parts;
  collector.settings.set(setting.name, { ...kept, [part]: given });
}

function addFreeEntry(
  collector: Collector,
  section: FreeSection,
  key: string,
  given: RawValue,
): void {
  const { origin } = given;
  const refused = hasControlCharacter(given.text)
    ? "has a control character; allowed: text of one line"
    : section.validate(key, given.text);
  if (refused !== null) {
    const message = `${section.name}.${key} ${refused}`;
    collector.errors.push({ origin, message });
    return;
  }
  const entries = collector.free.get(section.name) ??
    new Map<string, RawValue>();
  const other = entries.get(key);
  if (other?.rank === given.rank && other.text !== given.text) {
    collector.errors.push(conflict(given, other, `${section.name}.${key}`));
    return;
  }
  collector.free.set(section.name, entries.set(key, given));
}

function unknown(assignment: SettingAssignment): ConfigProblem {
  const meant = suggestSettingName(assignment.name);
  const hint = meant === null
    ? "; pgraft serve --help lists all settings"
    : `; did you mean ${meant}`;
  return {
    origin: assignment.origin,
    message: `${assignment.name} is no setting${hint}`,
  };
}

function warnOnce(collector: Collector, warning: ConfigProblem): void {
  const isKnown = collector.warnings.some(({ message }) =>
    message === warning.message
  );
  if (!isKnown) collector.warnings.push(warning);
}

function addAssignment(
  collector: Collector,
  target: NameTarget,
  assignment: SettingAssignment,
  rank: number,
): void {
  const { name, text, origin } = assignment;
  switch (target.kind) {
    case "setting": {
      const given = { name, text: target.rewrite(text), origin, rank };
      return addSetting(collector, target.setting, target.part, given);
    }
    case "free":
      return addFreeEntry(collector, target.section, target.key, {
        name,
        text,
        origin,
        rank,
      });
    case "inert":
      warnOnce(collector, {
        origin,
        message: `${name} has no meaning here: ${target.reason}`,
      });
  }
}

/**
 * Maps the assignments of all sources to their settings.
 *
 * @param layers The sources, lowest precedence first.
 * @returns The winning values, and a problem for each unknown, ignored or duplicate name.
 */
export function collectRawSettings(
  layers: readonly ConfigLayer[],
): RawSettings {
  const collector: Collector = {
    settings: new Map(),
    free: new Map(),
    errors: layers.flatMap((layer) => layer.errors),
    warnings: layers.flatMap((layer) => layer.warnings),
  };
  for (const [rank, layer] of layers.entries()) {
    for (const assignment of layer.assignments) {
      const target = lookUpSettingName(assignment.name, assignment.key);
      if (target === null) collector.errors.push(unknown(assignment));
      else addAssignment(collector, target, assignment, rank);
    }
  }
  return collector;
}
