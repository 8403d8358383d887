"""What each rules version brings, in the words that delegates read before they vote for it."""

from common.i18n import N_, Language
from common.terms.rows import Row

BENEFITS = {
    2: (
        (
            N_("Access logs"),
            N_(
                "Residents’ access logs survive the loss of a provider’s disk, because consumers "
                "keep sealed copies."
            ),
        ),
        (
            N_("Sign-in to My data"),
            N_(
                "An identity provider can be held to a sign-in level (acr), or do without "
                "auth_time. A session lasts its ten minutes, whatever the token’s lifetime."
            ),
        ),
        (N_("Services"), N_("A service can declare the spelling of its resident numbers.")),
    ),
}
"""The untranslated topics and descriptions of each version's additions."""


def list_benefits(_: Language, number: int) -> list[Row]:
    """Return the topic and description of everything that a rules version adds."""
    if number not in BENEFITS:
        return [Row(_("Not shown"), _("This version of Concordat does not know these rules."))]
    return [Row(_(topic), _(description)) for topic, description in BENEFITS[number]]
