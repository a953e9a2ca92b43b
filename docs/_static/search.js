// Sphinx lists only pages that contain every word of a query, and ranks each by its best word.
// People type whole questions, so allow for a missing word, let all the words count, and link
// straight to the sections whose headings match.
document.addEventListener("DOMContentLoaded", () => {
  if (typeof Search === "undefined") return; // only the search page has it
  const PAGE = 0, SCORE = 4;
  const findWord = Search.performTermsSearch;

  function findPages(words, excluded) {
    const pages = new Map();
    for (const word of words) {
      for (const hit of findWord(new Set([word]), excluded)) {
        pages.set(hit[PAGE], [...(pages.get(hit[PAGE]) ?? []), hit]);
      }
    }
    const most = Math.max(...[...pages.values()].map((hits) => hits.length));
    const needed = most > 2 ? most - 1 : most;
    return [...pages.values()].filter((hits) => hits.length >= needed).map((hits) => {
      const [result] = hits;
      const mean = hits.reduce((sum, hit) => sum + hit[SCORE], 0) / most;
      // The long reference pages contain almost every word, so prefer the guides.
      const weight = result[PAGE].startsWith("reference/") ? 0.7 : 1;
      result[SCORE] = mean * weight * (hits.length < most ? 0.4 : 1);
      return result;
    });
  }

  function findSections(words) {
    const { alltitles, docnames, filenames, titles } = Search._index;
    const stemmer = new Stemmer();
    return Object.entries(alltitles).flatMap(([heading, places]) => {
      const stems = splitQuery(heading.toLowerCase()).map((word) => stemmer.stemWord(word));
      const found = [...words].filter((word) => stems.includes(word)).length;
      if (!found || found < Math.min(words.size, 2)) return [];
      const score = Scorer.title + found + found / stems.length;
      return places.map(([page, id]) => {
        const [title, anchor] = id ? [`${titles[page]} > ${heading}`, `#${id}`] : [heading, ""];
        return [docnames[page], title, anchor, null, score, filenames[page], "title"];
      });
    });
  }

  Search.performTermsSearch = (words, excluded) => [...findSections(words), ...findPages(words, excluded)];
});
