// Ranks the results of the search. Sphinx gives all pages with a matching heading the same score,
// and sorts them alphabetically. Here a page whose own title matches comes first, and the
// maintainers' pages and the listings of files come after the manual.

const stemsOf = (text) => {
  const stemmer = new Stemmer();
  return splitQuery(text.toLowerCase()).map((word) => stemmer.stemWord(word));
};

var Scorer = {
  // Sphinx's own weights, which a scorer has to repeat.
  objNameMatch: 11,
  objPartialMatch: 6,
  objPrio: { 0: 15, 1: 5, 2: -5 },
  objPrioDefault: 0,
  title: 15,
  partialTitle: 7,
  term: 5,
  partialTerm: 2,

  score: ([page, title, anchor, , score]) => {
    if (page.startsWith("internals/") || page.startsWith("_generated/files/")) return score - 20;
    if (page.startsWith("_generated/")) return score - 2;
    const query = new URLSearchParams(location.search).get("q") ?? "";
    const titleStems = stemsOf(title);
    const isSubject = !anchor && stemsOf(query).every((stem) => titleStems.includes(stem));
    return isSubject ? score + 20 : score;
  },
};
