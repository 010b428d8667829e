/**
 * The user's parameters, and `pgraft_parameters.conf`, in which they are merged with pgraft's defaults and fixed
 * settings.
 *
 * A standby cannot run with lower limits, such as `max_connections`, than its primary had. pg_control records
 * those, so a limit in the file may be higher than the configured one.
 *
 * @module
 */
import { join } from "node:path";
import { readTextFileIfExists } from "../../../base/mod.ts";
import type { DataDir } from "../host/data_dir.ts";
import { writeDurably, writeIfChanged } from "../host/disk.ts";
import { PARAMETERS_FILE } from "../host/layout.ts";
import { tlsPaths, tlsSettings } from "./certificates.ts";
import { OWNED_FILE_MARK } from "./hba.ts";
import { findParameterFault, findStartFault } from "./parameter_checks.ts";
import { configuredLimits, DEFAULT_SETTINGS, fixedSettings, type UserParameters, userSettings } from "./settings.ts";
import { formatSettings } from "./syntax.ts";
import { templateDataDir } from "./trial_start.ts";
import { SlotRetention } from "./wal_retention.ts";

const INCLUDE_LINE = `include_if_exists '${PARAMETERS_FILE}'`;

/** The parameters of one instance. Changes reach the file at the next `write()`, and the server at the next reload. */
export class ParameterFile {
  readonly #retention: SlotRetention;
  #parameters: ReadonlyMap<string, string>;
  #placeholders: ReadonlyMap<string, string> = new Map();

  constructor(private readonly data: DataDir) {
    this.#parameters = data.options.parameters;
    this.#retention = new SlotRetention(data);
  }

  /** The user's parameters, without anything that pgraft adds. */
  get configured(): ReadonlyMap<string, string> {
    return this.#parameters;
  }

  /** Replaces all of the user's parameters. It does not validate them; `check()` does. */
  replace(parameters: ReadonlyMap<string, string>): void {
    this.#parameters = parameters;
  }

  /** Removes a parameter, whatever its case, and returns whether it was set. */
  remove(name: string): boolean {
    const others = [...this.#parameters].filter(([key]) => key.toLowerCase() !== name.toLowerCase());
    const wasSet = others.length < this.#parameters.size;
    this.replace(new Map(others));
    return wasSet;
  }

  /**
   * Sets the custom placeholder settings for the next write and reload. ALTER SYSTEM accepts a custom setting only if
   * it exists. Returns whether they changed.
   */
  setPlaceholders(settings: ReadonlyMap<string, string>): boolean {
    const previous = formatSettings(this.#placeholders);
    this.#placeholders = settings;
    return formatSettings(settings) !== previous;
  }

  /**
   * Measures the disk, and returns whether the default of `max_slot_wal_keep_size` has changed. `neededBytes` is the
   * WAL that the synchronous standbys still need.
   */
  measureRetention(neededBytes: number): Promise<boolean> {
    return this.#retention.update(neededBytes);
  }

  /** The user's current parameters, with the minimum limits from a directory's pg_control. */
  async withStandbyLimits(directory = this.data.path): Promise<UserParameters> {
    const control = await this.data.control(directory);
    return {
      parameters: this.#parameters,
      least: control?.standbyLimits ?? new Map(),
      major: this.data.options.binaries.major,
    };
  }

  /** The configured values of the limits that a standby must at least match. */
  get limits(): Map<string, number> {
    return configuredLimits(this.#parameters, this.data.options.binaries.major);
  }

  /** The settings for a start with the configured limits, even if those in pg_control and in the files are higher. */
  get loweredSettings(): Map<string, string> {
    const user = { parameters: this.#parameters, least: new Map(), major: this.data.options.binaries.major };
    return new Map([...fixedSettings(user), ...this.limits].map(([name, value]) => [name, String(value)]));
  }

  /** Returns PostgreSQL's error for invalid parameters; null if they are valid. Needs no server. */
  async check(parameters: ReadonlyMap<string, string>): Promise<string | null> {
    const { runDir, path } = this.data;
    const { binaries, tls } = this.data.options;
    const setup = { binaries, runDir, templateDir: await templateDataDir(path, binaries) };
    // Check the names and values first, which is cheaper than a trial start.
    const invalidValue = await findParameterFault(binaries, runDir, parameters);
    if (invalidValue !== null) return invalidValue;
    return await findStartFault(setup, parameters, tls ? tlsPaths(this.data.options) : null);
  }

  /** Writes pgraft_parameters.conf, and includes it in postgresql.conf. Returns whether either changed. */
  async write(directory = this.data.path): Promise<boolean> {
    const user = await this.withStandbyLimits(directory);
    const slotLimit = await this.#retention.setting();
    const tls = this.data.options.tls ? tlsSettings(this.data.options) : {};
    // Later entries win: the user overrides the defaults and the slot limit, but nothing that follows.
    const settings = new Map([
      ...DEFAULT_SETTINGS,
      ["max_slot_wal_keep_size", slotLimit],
      ...userSettings(user),
      ...fixedSettings(user),
      ...this.#placeholders,
      ...Object.entries(tls),
    ]);
    const wrote = await writeIfChanged(
      join(directory, PARAMETERS_FILE),
      `${OWNED_FILE_MARK}\n${formatSettings(settings)}`,
    );
    const addedInclude = await includeParameters(directory);
    return wrote || addedInclude;
  }
}

/** Makes the include directive the last line of postgresql.conf. Returns whether the file changed. */
async function includeParameters(dataDir: string): Promise<boolean> {
  const path = join(dataDir, "postgresql.conf");
  const previous = await readTextFileIfExists(path) ?? "";
  if (previous.trimEnd().endsWith(INCLUDE_LINE)) return false;
  const lines = previous.split("\n").filter((line) => line.trim() !== INCLUDE_LINE);
  const text = `${lines.join("\n").trimEnd()}\n\n${INCLUDE_LINE}\n`;
  await writeDurably(path, text.trimStart());
  return true;
}
