/** Messages about the WAL archive. */
export const ARCHIVE = {
  abandonedTimeline: (timeline: string): RegExp => new RegExp(`the abandoned timeline ${timeline} up to`),
  abandonedTimelines: /abandoned timeline .* --time (\S+) or --timeline (\d+) /g,
  aheadOfSurvivor: /contains commits up to .*(is ahead of|unknown to).*pgraft restore.*--skip-archive/s,
  anythingSkipped: /continues without/,
  backlogExceeded: /Not healthy[^]*is missing WAL .* max_backlog/,
  chooseArchive: (archive: string | undefined): RegExp => new RegExp(`with --archive:[^]*archive ${archive}: `),
  claim: (archive: string | undefined): string => `ownership of archive ${archive}`,
  claimLost: /Waiting for the first base backup.*lost ownership/,
  commitsSkipped: /continues without those commits/,
  continuedElsewhere: /has continued in archive/,
  continuedIn: (archive: string | undefined): RegExp =>
    new RegExp(`has continued in archive ${archive}.*--skip-archive`),
  failing: "WAL archiving is failing",
  formerPrimaryFileRefused: /code=archive_command_file_rejected/,
  gap: /is missing WAL/,
  gapListed: "Missing WAL after",
  lastWalNotArchived: /code=final_wal_not_archived/,
  repositoryFull: /WAL archiving is failing.*No space left.*backup\s+delete/s,
  several: /several archives/,
  severalListed: (first: string | undefined, second: string | undefined): RegExp =>
    new RegExp(`several archives.*--archive.*${first}.*${second}`, "s"),
  stillGrowing: /^1: [^]*The WAL archive is still growing/,
  watching: /Watching the WAL archive/,
  unreadable: /could not be read .*--skip-archive/,
  walFetched: /code=archive_fetch_started/,
  walFetchedAfterRewind: /code=rewind_completed[^]*code=archive_fetch_started/,
};
