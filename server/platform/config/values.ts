import { didYouMean, parseHostPort } from "../../../base/mod.ts";
import {
  type FreeSection,
  type KnownSetting,
  lookUpSettingName,
  settingName,
  suggestSettingName,
  type ValuePart,
} from "./setting_names.ts";
import { type Assignment, type ConfigLayer, type ConfigProblem, formatOrigin, type SettingOrigin } from "./sources.ts";
import { hasControlCharacter, type SettingDefinition } from "./sections/value_types.ts";

const MAX_SHOWN = 80;

type Row = SettingDefinition<unknown>;

/** The unparsed value of a setting. */
interface RawValue extends Assignment {
  /** The precedence of the source; the higher wins. */
  readonly rank: number;
}

/** The whole value of a setting, or host and port under legacy names. */
type RawParts = Partial<Record<ValuePart, RawValue>>;

/** Overrides the host and port of an address with those that were set separately. */
function withParts(whole: string | undefined, parts: RawParts): string | undefined {
  const base = parseHostPort(whole ?? "");
  if (!parts.host && !parts.port || whole !== undefined && base === null) return whole;
  const host = (parts.host?.text ?? base?.host)?.replace(/^\[(.*)\]$/, "$1");
  const port = parts.port?.text ?? base?.port;
  if (host === undefined || port === undefined) return undefined;
  return `${host.includes(":") ? `[${host}]` : host}:${port}`;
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
  readonly #given = new Map<Row, RawParts>();
  readonly #values = new Map<Row, { readonly value: unknown; readonly origin: SettingOrigin }>();

  /** @param layers The sources, the weakest first. */
  constructor(layers: readonly ConfigLayer[], private readonly hidesFlags: boolean = false) {
    for (const { errors = [], warnings = [] } of layers) {
      this.errors.push(...errors);
      this.warnings.push(...warnings);
    }
    for (const [rank, { assignments }] of layers.entries()) {
      for (const one of assignments) this.#add({ ...one, rank });
    }
  }

  #add(given: RawValue): void {
    const { name, key, text, origin } = given;
    const target = lookUpSettingName(name, key);
    if (target === null) {
      const hint = didYouMean(suggestSettingName(name)) || "; pgraft serve --help lists all settings";
      this.errors.push({ origin, message: `${name} is no setting${hint}` });
    } else if (target.kind === "setting") {
      this.#addSetting(target.setting, target.part, { ...given, text: target.rewrite(text) });
    } else if (target.kind === "free") {
      this.#addFree(target.section, target.key, given);
    } else if (target.kind === "removed") {
      this.errors.push({ origin, message: target.message });
    } else {
      const message = `${name} has no meaning here: ${target.reason}`;
      if (!this.warnings.some((one) => one.message === message)) this.warnings.push({ origin, message });
    }
  }

  /** Within one source, a whole value conflicts with its parts. */
  #addSetting({ row, name }: KnownSetting, part: ValuePart, given: RawValue): void {
    const parts = this.#given.get(row) ?? {};
    const rivals = part === "whole" ? [parts.whole, parts.host, parts.port] : [parts[part], parts.whole];
    const other = rivals.find((one) => one?.rank === given.rank && (one !== parts[part] || one.text !== given.text));
    if (other) this.#conflict(given, other, name);
    else this.#given.set(row, { ...part !== "whole" && parts, [part]: given });
  }

  #addFree(section: FreeSection, key: string, given: RawValue): void {
    const name = `${section.name}.${key}`;
    const refused = hasControlCharacter(given.text)
      ? "has a control character; allowed: text of one line"
      : section.validate(key, given.text);
    const other = this.free[section.name].get(key);
    if (refused !== null) this.errors.push({ origin: given.origin, message: `${name} ${refused}` });
    else if (other?.rank === given.rank && other.text !== given.text) this.#conflict(given, other, name);
    else this.free[section.name].set(key, given);
  }

  #conflict(given: RawValue, other: RawValue, name: string): void {
    const alias = other.name === name ? "" : ` as ${other.name}`;
    this.errors.push({
      origin: given.origin,
      message: `${labelOf(given, name)} is already set${alias} at ${formatOrigin(other.origin)}; keep one of them`,
    });
  }

  /**
   * Parses a setting, and records its value or the error. Returns false if it has neither a text nor a default.
   *
   * @param fallback The default, as it would be written.
   * @param from The settings that the default was derived from.
   */
  resolve(row: Row, fallback: string | undefined, from: string | null = null): boolean {
    const parts = this.#given.get(row) ?? {};
    // An empty derived setting counts as unset, unless empty means "off".
    const isBlank = parts.whole?.text === "" && row.derived !== undefined && !row.type.parse("").ok;
    const written = isBlank ? undefined : parts.whole;
    const text = withParts(written?.text ?? fallback, parts);
    if (text === undefined) return false;
    const [source] = [written, parts.host, parts.port].filter((one) => one !== undefined).sort((a, b) =>
      b.rank - a.rank
    );
    const origin = source?.origin ?? { kind: "default", from };
    const parsed = row.type.parse(text);
    if (parsed.ok) this.#values.set(row, { value: parsed.value, origin });
    else {
      const shown = row.leadsToSecret
        ? "a text that is not shown"
        : JSON.stringify(text.length > MAX_SHOWN ? `${text.slice(0, MAX_SHOWN)}…` : text);
      const reason = parsed.reason ? `: ${parsed.reason}` : "";
      const message = `${labelOf(source, settingName(row))} is ${shown}${reason}; allowed: ${row.type.allowed}`;
      this.errors.push({ origin, message });
    }
    return true;
  }

  /** Undefined if the setting is wrong, not resolved yet, or forgotten. */
  get<T>(row: SettingDefinition<T>): T | undefined {
    // A row only stores values that its own type has parsed.
    return this.#values.get(row)?.value as T | undefined;
  }

  origin(row: Row): SettingOrigin | null {
    return this.#values.get(row)?.origin ?? null;
  }

  isDefault(row: Row): boolean {
    return this.origin(row)?.kind === "default";
  }

  forget(row: Row): void {
    this.#values.delete(row);
  }

  /** Formats `section.key is value (origin)`. */
  describe(row: Row): string {
    const known = this.#values.get(row);
    if (!known) return settingName(row);
    const origin = this.hidesFlags && known.origin.kind === "flag" ? "" : ` (${formatOrigin(known.origin)})`;
    return `${settingName(row)} is ${row.type.format(known.value) || "empty"}${origin}`;
  }

  /** Records an error at the place where `row` was set. */
  refuse(row: Row | null, message: string): void {
    this.errors.push({ origin: row && this.origin(row), message });
  }

  /** Like `refuse`, with a message that begins with the setting and its value. */
  refuseValue(row: Row, rest: string): void {
    this.refuse(row, this.describe(row) + rest);
  }
}

/** A setting's name, after the alias that the user wrote. */
function labelOf(given: RawValue | undefined, name: string): string {
  return !given || given.name === name ? name : `${given.name} (${name})`;
}
