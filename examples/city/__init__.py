"""An example citizen portal to read and copy, and a simulated city to run it in.

    app.py          the settings, the clients and the error pages: start here
    routes/         the pages and forms, by subject
    web.py          what all routes share
    forms.py        returns to a rejected form with its errors and its input
    sharing.py      requests data from other departments under grants
    facts.py        reads an applicant's data, and reads it again before a decision
    services.py     the public services that residents apply for, and their eligibility rules
    journeys.py     plans one journey with several operators
    bookings.py     books and cancels it, and keeps each operator's result when others fail
    health.py       the health code, which depends on emergency grants, and its verification
    auth.py         a stand-in for the city's real sign-in
    identity.py     an OpenID Connect provider for the node's "My data" page
    store.py        stores applications and journeys in SQLite
    i18n.py         English and Chinese; words.json has the translations
    templates/, static/

    town/           starts the nodes, fills the registers and simulates the residents

`make city` starts everything. A real application needs nothing from `town/`.
"""
