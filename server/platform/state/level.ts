/**
 * Feature levels, which let nodes of different versions work together (docs/reference/compatibility.md).
 *
 * The replicated state has one level, and a build has a range. Whatever another build has to understand follows the
 * state's level: what a reducer does, which commands and settings exist, and what is written to a disk.
 *
 * @module
 */

/** The levels at which a build can run. It replays the log of any level below them too. */
export interface LevelRange {
  readonly min: number;
  readonly max: number;
}

/** A level with the first version of pgraft that has it, so that an older build can say what it needs. */
export interface Level {
  readonly level: number;
  readonly since: string;
}

/** The highest level of this build, at which a new cluster starts. */
export const NEWEST_LEVEL: Level = { level: 1, since: "0.1.0" };
/** The range of this build. */
export const LEVELS: LevelRange = { min: 1, max: NEWEST_LEVEL.level };

/** The level of a cluster before its first command, and of a node that has not applied that command. */
export const NO_LEVEL: Level = { level: 0, since: "" };

/**
 * Explains why a build cannot run at a level; null if it can. The caller prepends the subject, such as "The cluster".
 */
export function whyUnfit({ min, max }: LevelRange, { level, since }: Level): string | null {
  if (level > max) return `is at feature level ${level}, which requires pgraft ${since} or later: upgrade pgraft`;
  // A cluster without a level has no state yet, so any build can run it.
  if (level === NO_LEVEL.level) return null;
  if (level >= min) return null;
  return `is at feature level ${level}, but this version of pgraft requires level ${min}: ` +
    "reinstall the previous version, and run pgraft ctl upgrade level first";
}

/** Throws for a level that is too new. The node must stop, or its state would diverge from the other nodes'. */
export function requireKnownLevel(level: Level): Level {
  if (level.level > LEVELS.max) throw new RangeError(`The cluster ${whyUnfit(LEVELS, level)}`);
  return level;
}
