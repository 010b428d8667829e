import { parseHostPort } from "../../base/mod.ts";
import type { ConfigProblem, SettingOrigin } from "./origin.ts";
import type { RawValue, RawValueParts } from "./raw_settings.ts";
import type { SettingDefinition } from "./setting_definition.ts";
import { KNOWN_SETTINGS, type KnownSetting } from "./setting_names.ts";

/** A parsed value and its origin. */
export interface ResolvedValue {
  readonly value: unknown;
  readonly origin: SettingOrigin;
}

/** The values that are known so far, by their rows in the table. */
export type ResolvedValues = Map<SettingDefinition<unknown>, ResolvedValue>;

/** The raw settings, and the values and errors resolved so far. */
export interface ResolveContext {
  readonly given: ReadonlyMap<string, RawValueParts>;
  readonly values: ResolvedValues;
  readonly errors: ConfigProblem[];
}

const MAX_SHOWN = 80;

/**
 * Returns the resolved value of a setting.
 *
 * @param values The values.
 * @param row The setting's row.
 * @returns The value, or undefined when it could not be read.
 */
export function resolvedValueOf<T>(
  values: ResolvedValues,
  row: SettingDefinition<T>,
): T | undefined {
  // The cast is safe: a row only stores values that its own type parsed.
  return values.get(row)?.value as T | undefined;
}

/** Overrides the host and port of an address with those that were set separately. */
function withParts(whole: string | null, parts: RawValueParts): string | null {
  if (parts.host === undefined && parts.port === undefined) return whole;
  const base = whole === null ? null : parseHostPort(whole);
  if (whole !== null && base === null) return whole;
  const host = parts.host?.text ?? base?.host;
  const port = parts.port?.text ?? base?.port;
  if (host === undefined || port === undefined) return null;
  const bare = host.replace(/^\[(.*)\]$/, "$1");
  return `${bare.includes(":") ? `[${bare}]` : bare}:${port}`;
}

function highestRanked(
  texts: readonly (RawValue | undefined)[],
): RawValue | null {
  return texts.reduce<RawValue | null>((best, text) => {
    if (text === undefined) return best;
    return best === null || text.rank > best.rank ? text : best;
  }, null);
}

function quoteTruncated(text: string): string {
  return JSON.stringify(
    text.length > MAX_SHOWN ? `${text.slice(0, MAX_SHOWN)}…` : text,
  );
}

/** The default for a setting that is unset or only partly set. */
export interface SettingFallback {
  /** The value as it would be written. */
  readonly text: string;
  /** The settings that the default was derived from; null for a plain default. */
  readonly from: string | null;
}

/**
 * Parses one setting and adds its value or error to the context.
 *
 * @param context The context.
 * @param setting The setting.
 * @param fallback The default, or null if there is none.
 * @returns Whether there was a value, valid or not.
 */
export function resolveValue(
  context: ResolveContext,
  setting: KnownSetting,
  fallback: SettingFallback | null,
): boolean {
  const parts = context.given.get(setting.name) ?? {};
  const { derived, type } = setting.row;
  // An empty derived setting counts as unset, unless empty means "off".
  const mayBeEmpty = derived === undefined || type.parse("").ok;
  const written = !mayBeEmpty && parts.whole?.text === ""
    ? undefined
    : parts.whole;
  const text = withParts(written?.text ?? fallback?.text ?? null, parts);
  if (text === null) return false;
  const source = highestRanked([written, parts.host, parts.port]);
  const origin: SettingOrigin = source?.origin ??
    { kind: "default", from: fallback?.from ?? null };
  const parsed = type.parse(text);
  if (parsed.ok) {
    context.values.set(setting.row, { value: parsed.value, origin });
    return true;
  }
  const label = source === null || source.name === setting.name
    ? setting.name
    : `${source.name} (${setting.name})`;
  const what = setting.row.leadsToSecret === true
    ? "a text that is not shown"
    : quoteTruncated(text);
  const reason = parsed.reason === undefined ? "" : `: ${parsed.reason}`;
  const message = `${label} is ${what}${reason}; allowed: ${type.allowed}`;
  context.errors.push({ origin, message });
  return true;
}

function howToSet(setting: KnownSetting): string {
  return `set ${setting.row.key} in [${setting.section}], ${setting.flag} or ${setting.variable}`;
}

/**
 * Resolves all settings except the derived ones.
 *
 * @param context The context; values and errors are added to it.
 * @param defaultOf Returns the text of a setting's default.
 */
export function resolveAllSettings(
  context: ResolveContext,
  defaultOf: (setting: KnownSetting) => string | undefined,
): void {
  for (const setting of KNOWN_SETTINGS) {
    if (setting.row.derived !== undefined) continue;
    const text = defaultOf(setting);
    const fallback = text === undefined ? null : { text, from: null };
    if (resolveValue(context, setting, fallback)) continue;
    context.errors.push({
      origin: null,
      message: `${setting.name} is not set and has no default; ${
        howToSet(setting)
      }; allowed: ${setting.row.type.allowed}`,
    });
  }
}
