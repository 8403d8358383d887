"""Keeps a department's forms and their issues in Gitea, with `py-gitea`."""

import base64
import sys
from urllib.parse import quote

from gitea import Gitea, Issue, Repository, Team, User
from scenario import PDF, RecordingAuth, finish, step

base_url, authorization, server_url = sys.argv[1:]
owner = Gitea(server_url.removesuffix("/api/v1"), auth=("admin", "the-servers-password"))
client = Gitea(base_url.removesuffix("/api/v1"), auth=RecordingAuth(authorization))

town = owner.create_org(owner.get_user(), "town", "The town hall")
owner.create_repo(town, "forms")
forms = Repository.request(client, "town", "forms")
FORMS = "/repos/town/forms"


def names(items, attribute="name"):
    return [getattr(each, attribute) for each in items]


def create_file(path, data):
    return forms.create_file(quote(path), base64.b64encode(data).decode())["content"]


def read_folder(name):
    [folder] = [each for each in forms.get_git_content() if each.name == name]
    return forms.get_file_content(folder)


def change_file():
    [file] = read_folder("housing")
    return forms.change_file(file.path, file.sha, base64.b64encode(b"second").decode())


def delete_file():
    [file] = read_folder("housing")
    return forms.delete_file(file.path, file.sha)


def close_issue():
    issue = Issue.request(client, "town", "forms", "1")
    issue.state = Issue.CLOSED
    return issue.commit()


def add_member():
    # `create_team` enables several units, which Gitea lists in a random order.
    body = {"name": "clerks", "permission": "read", "units_map": {"repo.code": "read"}}
    team = Team.parse_response(client, client.requests_post("/orgs/town/teams", body))
    team.add_user(User.request(client, "ada"))
    return names(team.get_members(), "username")


def follow_link():
    link = client.requests_get(f"{FORMS}/issues/1")["url"]
    return client.requests.get(link).json()["title"]


step("version", client.get_version)
step("own account", lambda: client.get_user().username)
step("create user", lambda: client.create_user("ada", "ada@example.org", "her-password").id)
step("create user again", lambda: client.create_user("ada", "ada@example.org", "her-password").id)
step("list users", lambda: names(client.get_users(), "username"))
step("get missing", lambda: User.request(client, "nobody"))
step("list organizations", lambda: names(client.get_orgs(), "username"))
step("add team member", add_member)
step("permission", lambda: forms.get_user_permission("ada").permission)
step("add topic", lambda: forms.add_topic("housing"))
step("list topics", forms.get_topics)
step("create milestone", lambda: forms.create_milestone("Spring", "New forms").title)
step("create issues", lambda: [forms.create_issue(title, []).number for title in "ABC表"])
step("close issue", close_issue)
step("all pages", lambda: names(forms.get_issues(), "title"))
step("follow link", follow_link)
step("create file in folder", lambda: create_file("housing/2026.txt", b"first"))
step("create file with number sign", lambda: create_file("taxes/Form #1.pdf", PDF))
step("list folder", lambda: names(read_folder("taxes")))
step("download", lambda: client.requests_get_raw(f"{FORMS}/raw/taxes/Form%20%231.pdf"))
step("change file", change_file)
step("delete file", delete_file)
step("list commits", lambda: len(forms.get_commits()))
step("create branch", lambda: forms.add_branch(forms.get_branches()[0], "drafts/2027").name)
step("get branch with slash", lambda: client.requests_get(f"{FORMS}/branches/drafts/2027")["name"])
step("delete user", lambda: client.requests_delete("/admin/users/ada?purge=true"))

final = Repository.request(owner, "town", "forms")
finish(
    [
        names(owner.get_users(), "username"),
        [(each.title, each.state) for each in final.get_issues()],
        [
            each["path"]
            for each in owner.requests_get(f"{FORMS}/git/trees/master?recursive=1")["tree"]
        ],
        sorted(names(final.get_branches())),
    ]
)
