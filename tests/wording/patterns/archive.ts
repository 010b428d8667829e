/** Messages about the WAL archive. */
export const ARCHIVE = {
  abandonedTimeline: (timeline: string): RegExp => new RegExp(`the abandoned timeline ${timeline} up to`),
  abandonedTimelines: /abandoned timeline .* --time (\S+) or --timeline (\d+) /g,
  aheadOfSurvivor: /has the commits up to .*(is ahead of|do not know).*pgraft restore.*--skip-archive/s,
  anythingSkipped: /continues without/,
  backlogExceeded: /Not healthy[^]*has a gap .* max_backlog/,
  chooseArchive: (archive: string | undefined): RegExp => new RegExp(`with --archive:[^]*archive ${archive}: `),
  claim: (archive: string | undefined): string => `claim on archive ${archive}`,
  claimLost: /no base backup.*lost its claim/,
  commitsSkipped: /continues without those commits/,
  continuedElsewhere: /has continued in archive/,
  continuedIn: (archive: string | undefined): RegExp =>
    new RegExp(`has continued in archive ${archive}.*--skip-archive`),
  failing: "WAL is not archived",
  formerPrimaryFileRefused: /code=archive_command_file_rejected/,
  gap: /has a gap/,
  gapListed: "Gap after",
  lastWalNotArchived: /code=final_wal_not_archived/,
  repositoryFull: /WAL is not archived.*No space left.*backup\s+delete/s,
  several: /several archives/,
  severalListed: (first: string | undefined, second: string | undefined): RegExp =>
    new RegExp(`several archives.*--archive.*${first}.*${second}`, "s"),
  stillGrowing: /^1: [^]*The archive grows/,
  watching: /Watching the archive/,
  unreadable: /can't be read .*--skip-archive/,
  walFetched: /code=archive_fetch_started/,
  walFetchedAfterRewind: /code=rewind_completed[^]*code=archive_fetch_started/,
};
