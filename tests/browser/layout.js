// What both the tests with a mock daemon and those with real ones ask of a page's layout.

/** The elements that reach beyond the window, or that hide or scroll a part of their width. */
export const cutOff = page => page.evaluate(() => {
  const isCut = element => element.getBoundingClientRect().right > innerWidth + 1
    || (element.scrollWidth > element.clientWidth + 1 && getComputedStyle(element).display !== "inline");
  const all = [...document.querySelectorAll("html, body, body *:not(svg *, .bar, .bar *, input)")];
  return all.filter(element => element.checkVisibility() && isCut(element))
    .map(element => `${element.tagName}#${element.id}.${element.getAttribute("class") ?? ""}`);
});
