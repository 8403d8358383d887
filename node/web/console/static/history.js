// Turns the response to an anonymous user's form into an ordinary history entry. Otherwise, going
// back would prompt the user to resubmit the form.

history.replaceState(history.state, "", location.href);
