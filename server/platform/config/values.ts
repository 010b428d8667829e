/**
 * The working state of the configuration loader. {@linkcode SettingValues} first merges the layers into one raw text
 * for each setting. The loader then parses them one by one, because some defaults depend on other settings.
 *
 * @module
 */
import { didYouMean, parseHostPort } from "../../../base/mod.ts";
import { suggestSettingName } from "./mistyped_names.ts";
import { hasControlCharacter, type SettingDefinition } from "./sections/value_types.ts";
import {
  type FreeSection,
  type KnownSetting,
  lookUpSettingName,
  settingName,
  type ValuePart,
} from "./setting_names.ts";
import { type Assignment, type ConfigLayer, type ConfigProblem, formatOrigin, type SettingOrigin } from "./sources.ts";

const MAX_QUOTED_CHARS = 80;

type AnySetting = SettingDefinition<unknown>;

/** The unparsed value of a setting. */
interface RawValue extends Assignment {
  /** The precedence of the source; the higher wins. */
  readonly rank: number;
}

/** The whole value of a setting, or host and port under legacy names. */
type RawParts = Partial<Record<ValuePart, RawValue>>;

/** Overrides the host and port of an address with those that were set separately. */
function withParts(whole: string | undefined, parts: RawParts): string | undefined {
  if (!parts.host && !parts.port) return whole;
  const base = parseHostPort(whole ?? "");
  // Keep an invalid address, so that the error quotes it.
  if (whole !== undefined && base === null) return whole;
  const host = (parts.host?.text ?? base?.host)?.replace(/^\[(.*)\]$/, "$1");
  const port = parts.port?.text ?? base?.port;
  if (host === undefined || port === undefined) return undefined;
  const isIpv6 = host.includes(":");
  return isIpv6 ? `[${host}]:${port}` : `${host}:${port}`;
}

/** A node's settings while they are loaded: the raw values of the sources, the parsed ones, and the errors. */
export class SettingValues {
  readonly errors: ConfigProblem[] = [];
  readonly warnings: ConfigProblem[] = [];
  /** The entries of the sections with arbitrary keys, in the order of the sources. */
  readonly free: Readonly<Record<FreeSection["name"], Map<string, RawValue>>> = {
    "postgresql.parameters": new Map(),
    "postgresql.hba": new Map(),
  };
  /** Whether the flags were generated, so that errors must not name them. */
  readonly #hidesFlags: boolean;
  /** Like `#values`, this is keyed by the identity of the definitions in settings.ts. */
  readonly #raw = new Map<AnySetting, RawParts>();
  readonly #values = new Map<AnySetting, { readonly value: unknown; readonly origin: SettingOrigin }>();

  /** @param layers The sources, the weakest first. */
  constructor(layers: readonly ConfigLayer[], { hidesFlags = false } = {}) {
    this.#hidesFlags = hidesFlags;
    for (const { errors = [], warnings = [] } of layers) {
      this.errors.push(...errors);
      this.warnings.push(...warnings);
    }
    for (const [rank, { assignments }] of layers.entries()) {
      for (const assignment of assignments) this.#add({ ...assignment, rank });
    }
  }

  #add(raw: RawValue): void {
    const { name, key, text, origin } = raw;
    const target = lookUpSettingName(name, key);
    if (target === null) {
      const hint = didYouMean(suggestSettingName(name)) || "; pgraft serve --help lists all settings";
      this.errors.push({ origin, message: `Unknown setting ${name}${hint}` });
    } else if (target.kind === "setting") {
      this.#addSetting(target.setting, target.part, { ...raw, text: target.rewrite(text) });
    } else if (target.kind === "free") {
      this.#addFree(target.section, target.key, raw);
    } else {
      const message = `${name} has no effect: ${target.reason}`;
      if (!this.warnings.some((warning) => warning.message === message)) this.warnings.push({ origin, message });
    }
  }

  /**
   * Records a value, or the host or port of an address. Sources must arrive weakest first, because a later one
   * overwrites an earlier one. Within one source there is no precedence, so overlapping assignments are an error unless
   * they are identical.
   */
  #addSetting({ definition, name }: KnownSetting, part: ValuePart, raw: RawValue): void {
    const parts = this.#raw.get(definition) ?? {};
    const overlapping = part === "whole" ? [parts.whole, parts.host, parts.port] : [parts[part], parts.whole];
    for (const other of overlapping) {
      if (other?.rank !== raw.rank) continue;
      const isRepetition = other === parts[part] && other.text === raw.text;
      if (!isRepetition) return this.#reportConflict(raw, other, name);
    }

    // A whole value also overrides the host and port of weaker sources.
    if (part === "whole") this.#raw.set(definition, { whole: raw });
    else this.#raw.set(definition, { ...parts, [part]: raw });
  }

  #addFree(section: FreeSection, key: string, raw: RawValue): void {
    const name = `${section.name}.${key}`;
    const violation = hasControlCharacter(raw.text)
      ? "contains a control character; allowed: a single line of text"
      : section.validate(key, raw.text);
    if (violation !== null) {
      this.errors.push({ origin: raw.origin, message: `${name} ${violation}` });
      return;
    }

    // As with settings, a stronger source overrides an entry, but one source must not give it two values.
    const other = this.free[section.name].get(key);
    if (other?.rank === raw.rank && other.text !== raw.text) this.#reportConflict(raw, other, name);
    else this.free[section.name].set(key, raw);
  }

  #reportConflict(raw: RawValue, other: RawValue, name: string): void {
    const alias = other.name === name ? "" : ` as ${other.name}`;
    this.errors.push({
      origin: raw.origin,
      message: `${labelOf(raw, name)} is already set${alias} at ${formatOrigin(other.origin)}; remove one of them`,
    });
  }

  /**
   * Parses a setting, and records its value or the error. Returns false if it has neither a text nor a default.
   *
   * @param fallback The default, as it would be written.
   * @param from The settings that the default was derived from.
   */
  resolve(setting: AnySetting, fallback: string | undefined, from: string | null = null): boolean {
    const parts = this.#raw.get(setting) ?? {};
    // An empty text selects the derived default, unless the type gives it a meaning: an empty router port means "off".
    const emptyMeansDefault = setting.derived !== undefined && !setting.type.parse("").ok;
    const written = emptyMeansDefault && parts.whole?.text === "" ? undefined : parts.whole;
    const text = withParts(written?.text ?? fallback, parts);
    if (text === undefined) return false;

    // A value that is assembled from parts is attributed to the strongest source.
    const contributors = [written, parts.host, parts.port].filter((part) => part !== undefined);
    const [source] = contributors.sort((a, b) => b.rank - a.rank);
    const origin = source?.origin ?? { kind: "default", from };
    const parsed = setting.type.parse(text);
    if (parsed.ok) {
      this.#values.set(setting, { value: parsed.value, origin });
    } else {
      const shown = quoteInvalidText(setting, text);
      const reason = parsed.reason ? `: ${parsed.reason}` : "";
      const label = labelOf(source, settingName(setting));
      const message = `Invalid value ${shown} for ${label}${reason}; allowed: ${setting.type.allowed}`;
      this.errors.push({ origin, message });
    }
    return true;
  }

  /** Returns a parsed value; undefined if the setting is invalid, not resolved yet, or forgotten. */
  get<T>(setting: SettingDefinition<T>): T | undefined {
    // A setting only stores values that its own type has parsed.
    return this.#values.get(setting)?.value as T | undefined;
  }

  /** Where a value was set; null whenever `get()` returns undefined. */
  origin(setting: AnySetting): SettingOrigin | null {
    return this.#values.get(setting)?.origin ?? null;
  }

  isDefault(setting: AnySetting): boolean {
    return this.origin(setting)?.kind === "default";
  }

  /** Drops a parsed value, so that later checks skip the setting. */
  forget(setting: AnySetting): void {
    this.#values.delete(setting);
  }

  /** Formats `section.key is value (origin)`. */
  describe(setting: AnySetting): string {
    const resolved = this.#values.get(setting);
    if (!resolved) return settingName(setting);
    const origin = this.#hidesFlags && resolved.origin.kind === "flag" ? "" : ` (${formatOrigin(resolved.origin)})`;
    return `${settingName(setting)} is ${setting.type.format(resolved.value) || "empty"}${origin}`;
  }

  /** Records an error at the place where `setting` was set. */
  refuse(setting: AnySetting | null, message: string): void {
    this.errors.push({ origin: setting && this.origin(setting), message });
  }

  /** Like `refuse`, with a message that begins with the setting and its value. */
  refuseValue(setting: AnySetting, rest: string): void {
    this.refuse(setting, this.describe(setting) + rest);
  }
}

/** Names a setting in an error: `alias (section.key)` if the user wrote an alias, otherwise `section.key`. */
function labelOf(raw: RawValue | undefined, name: string): string {
  return !raw || raw.name === name ? name : `${raw.name} (${name})`;
}

/** Quotes a value for an error message, unless it may be a secret that was given in place of its path. */
function quoteInvalidText(setting: AnySetting, text: string): string {
  if (setting.isSecretPath) return "(hidden)";
  return JSON.stringify(text.length > MAX_QUOTED_CHARS ? `${text.slice(0, MAX_QUOTED_CHARS)}…` : text);
}
