// The sidebar is longer than a screen, so scroll it to the current page.
document.addEventListener("DOMContentLoaded", () => {
  const sidebar = document.querySelector(".sidebar-scroll");
  const current = sidebar?.querySelector(".current-page");
  if (current) {
    const offset = current.getBoundingClientRect().top - sidebar.getBoundingClientRect().top;
    sidebar.scrollBy({ top: offset - sidebar.clientHeight / 2, behavior: "instant" });
  }
});
